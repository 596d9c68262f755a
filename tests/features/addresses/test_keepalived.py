"""Floating addresses with the real keepalived, in network namespaces. Elections take seconds each."""

import logging
import os
import subprocess
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from swarmpy.features.addresses.adapter.vrrp import process
from swarmpy.features.addresses.plan import election
from swarmpy.model.network import floating as f
from tests.e2e.cluster import wait_until
from tests.features.addresses.lan import ELECTION_SECONDS, V4, V6, Lan, Machine
from tests.features.addresses.newer_keepalived import VARIABLE

pytestmark = [pytest.mark.root, pytest.mark.keepalived, pytest.mark.timeout(240)]
both_versions = pytest.mark.parametrize("address", [V4, V6])
OTHER = "192.0.2.101"
BLOCK_VRRP = (
    "nft 'table inet own { chain in { type filter hook input priority 0; meta l4proto 112 drop; }; }'"
)


@pytest.fixture
def lan(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr(process, "SEARCH_PATH", os.environ.get(VARIABLE, process.SEARCH_PATH))
    caplog.set_level(logging.INFO, "swarmpy")
    with ExitStack() as stack:
        yield Lan(stack, tmp_path)
    assert [record for record in caplog.get_records("call") if record.levelno >= logging.ERROR] == []


@pytest.mark.parametrize(("address", "taken"), [(V4, "192.0.2.9"), (V6, "2001:db8::9")])
def test_a_survey_finds_who_has_an_address(lan, address, taken):
    node = lan.nodes[0]
    wait_until(lambda: node.survey(taken).answered_by == (lan.visitor.mac,), 20, "the owner answers")
    free = node.survey(address)
    assert (free.source, free.answered_by, free.is_local) == (node.source(address), (), False)
    assert lan.visitor.survey(taken).is_local


def test_routed_subnets_and_local_bridges_are_not_the_nodes_network(lan):
    node = lan.nodes[0]
    node.sh("ip route add 198.51.100.0/24 via 192.0.2.9; ip link add docker0 up type veth peer name guest")
    node.sh("ip link set guest up; ip address add 203.0.113.1/24 dev docker0")
    assert node.survey("198.51.100.5") == node.survey("203.0.113.5") == f.Survey()


@pytest.mark.full
@both_versions
def test_it_leaves_a_dead_holder_and_does_not_move_back(lan, address):
    first = lan.share(address)
    first.power_off()
    second = lan.successor(address, first)
    first.start_daemon()  # no leader tells it anything
    assert lan.settled(address) is second
    lan.assert_stays(address, second)


@pytest.mark.full
def test_it_does_not_move_back_when_a_partition_heals(lan):
    first = lan.share(V4)
    lan.sh(f"ip link set {first.name} nomaster")
    first.set_contact(False)
    second = lan.successor(V4, first)
    first.set_contact(True)
    lan.sh(f"ip link set {first.name} master br0")
    assert lan.settled(V4) is second
    lan.assert_stays(V4, second)


@pytest.mark.full
def test_a_visitor_who_reaches_both_sides_of_a_partition_gets_the_majority(lan):
    holder = lan.share(V4)
    lost = next(node for node in lan.nodes if node is not holder)
    rules = f"iifname {lost.name} oifname != n9 drop; oifname {lost.name} iifname != n9 drop;"
    lan.sh(f"nft 'table bridge cut {{ chain cut {{ type filter hook forward priority 0; {rules} }}; }}'")
    lost.set_contact(False)
    wait_until(lambda: lost.has(V4), 20, "each side has a holder")
    time.sleep(ELECTION_SECONDS)
    for _ in range(20):
        assert lan.visitor.visit(V4) == holder.name
        time.sleep(0.2)


@pytest.mark.full
def test_a_broken_path_moves_it_without_a_route(lan):
    for node in lan.nodes:
        node.table.routing = None
    first = lan.share(V4)
    first.network.is_unavailable = True
    lan.successor(V4, first)
    assert first.report(V4).health == election.FAILING


@pytest.mark.full
def test_one_of_two_members_that_are_cut_apart_gives_way_while_it_has_a_leader(lan):
    pair = lan.nodes[:2]
    first = lan.share(V4, pair)
    [second] = set(pair) - {first}
    for node in pair:
        lan.sh(f"bridge link set dev {node.name} isolated on")
    wait_until(lambda: lan.holders(V4) == pair, 30, "both hold it")
    second.peers.broken = {"rival"}
    second.assign(V4, pair, rivals=("rival",))
    wait_until(lambda: lan.holders(V4) == [first], 30, "one gives way")
    lan.assert_stays(V4, first)
    assert lan.visitor.visit(V4) == first.name
    first.power_off()
    second.session.is_responsive = False
    assert lan.settled(V4, [second]) is second


@pytest.mark.full
def test_it_fails_over_and_returns_from_a_blackout_without_a_leader_or_a_route(lan):
    for node in lan.nodes:
        node.table.routing = None
        node.proxy.status = 500
    first = lan.share(V4)
    for node in lan.nodes:
        node.session.is_responsive = False
    lan.assert_stays(V4, first)
    first.set_contact(False)
    second = lan.successor(V4, first)
    assert first.report(V4).health == election.CUT_OFF
    second.network.is_mesh_failing = True
    assert lan.successor(V4, second) is not first
    for node in lan.nodes:
        node.power_off()
    first.start_daemon()
    assert lan.settled(V4, [first]) is first


@pytest.mark.full
def test_an_unhealthy_holder_yields_only_to_a_healthier_node(lan):
    first = lan.share(V4)
    for node in lan.nodes:
        node.proxy.status = 503
    wait_until(lambda: first.report(V4).health == election.FAILING, 20, "the check fails")
    lan.assert_stays(V4, first)
    recovered = next(node for node in lan.nodes if node is not first)
    recovered.proxy.status = 200
    assert lan.successor(V4, first) is recovered
    first.proxy.status = 200
    lan.assert_stays(V4, recovered)


@pytest.mark.full
@both_versions
def test_a_killed_keepalived_leaves_no_second_holder(lan, address):
    first = lan.share(address)
    first.kill_keepalived()
    wait_until(lambda: first.report(address).state != f.HOLDER, 20, "the daemon notices")
    lan.assert_stays(address, lan.settled(address))


@pytest.mark.full
def test_a_daemon_restart_moves_nothing_but_a_long_absence_does(lan, monkeypatch):
    first = lan.share(V4)
    pids = first.pids()
    first.stop_daemon()
    lan.assert_stays(V4, first)
    monkeypatch.setattr(election, "LEASE_SECONDS", 5)
    first.start_daemon()
    lan.assert_stays(V4, first)
    assert first.pids() == pids
    first.stop_daemon()
    assert [lan.successor(V4, first)] == lan.holders(V4)


@pytest.mark.full
@both_versions
def test_planned_moves_refuse_no_connection(lan, address):
    first = lan.share(address)
    outcomes = Counter()
    done = threading.Event()

    def keep_visiting() -> None:
        while not done.wait(0.01):
            outcomes[lan.visitor.visit(address)] += 1

    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(done.set)
        pool.submit(keep_visiting)
        first.assign(address, lan.nodes, draining=True)
        first.proxy.status = 503
        second = lan.successor(address, first)
        second.hand_over()
        third = lan.successor(address, second)
        wait_until(lambda: outcomes[third.name], 10, "the third holder is visited")
    print(outcomes)
    assert (third is not first, second.host.in_use()) == (True, [])
    # The one connection that is open during a move is lost.
    assert outcomes.pop("ConnectionResetError", 0) + outcomes.pop("TimeoutError", 0) <= 2
    assert set(outcomes) == {"n1", "n2", "n3"}


@pytest.mark.full
@both_versions
def test_members_come_and_go_without_a_move(lan, address):
    first, _, late = lan.nodes
    lan.share(address, [first])
    late.assign(address, lan.nodes)  # the holder has yet to learn of it
    wait_until(lambda: first.mac in late.report(address).error, 20, "the newcomer holds back")
    assert lan.share(address) is first
    lan.assert_stays(address, first)
    late.send(f.FloatingAssignments())
    for node in lan.nodes[:2]:
        node.assign(address, lan.nodes[:2])
    lan.assert_stays(address, first, 8)
    first.proxy.status = 503  # priorities still apply after the reloads
    lan.settled(address, [lan.nodes[1]])


@pytest.mark.full
def test_blocked_advertisements_are_reported_and_heal(lan):
    lan.share(V4)
    for node in lan.nodes:
        node.sh(BLOCK_VRRP)
    wait_until(lambda: all(node.report(V4).state == f.HOLDER for node in lan.nodes), 20, "all hold it")
    for node in lan.nodes:
        node.sh("nft delete table inet own")
    lan.settled(V4)


@pytest.mark.full
def test_it_returns_after_a_network_manager_deletes_it_and_leaves_a_dead_link(lan):
    lan.share(V4).sh(f"ip address del {V4}/32 dev eth0")
    time.sleep(2)
    holder = lan.settled(V4)
    lan.sh(f"ip link set {holder.name} down")
    second = lan.successor(V4, holder)
    wait_until(lambda: holder.report(V4).state == f.STOPPED, 20, "the link's loss is reported")
    lan.sh(f"ip link set {holder.name} up")
    assert lan.settled(V4) is second


@pytest.mark.full
def test_another_machine_with_the_address_is_named_and_not_fought_after_a_boot(lan, monkeypatch):
    monkeypatch.setattr("swarmpy.features.addresses.agent.member.SURVEY_INTERVAL", 1)
    node = lan.share(V4, lan.nodes[:1])
    lan.visitor.sh(f"ip address add {V4}/24 dev eth0")
    wait_until(lambda: lan.visitor.mac in node.report(V4).error, 20, "the conflict is reported")
    node.power_off()
    node.start_daemon()
    wait_until(lambda: lan.visitor.mac in node.report(V4).error, 20, "the node holds back")
    assert node.host.in_use() == []


@pytest.mark.full
def test_a_suspended_address_is_kept_but_not_claimed(lan):
    survivor, new, _ = lan.nodes
    lan.share(V4, [survivor])
    for node in (survivor, new):
        node.assign(V4, [survivor, new], suspended=True)
    lan.assert_stays(V4, survivor)
    survivor.power_off()
    survivor.start_daemon()
    wait_until(lambda: survivor.report(V4).state == new.report(V4).state == f.STOPPED, 20, "both wait")
    assert survivor.host.in_use() == new.host.in_use() == []


@pytest.mark.full
def test_two_clusters_with_one_router_id_do_not_meet(lan):
    others = [Machine(lan, 4), Machine(lan, 5)]
    theirs = lan.share(OTHER, others)
    ours = lan.share(V4)
    ours.power_off()
    lan.successor(V4, ours)
    assert lan.settled(OTHER, others) is theirs


@pytest.mark.full
def test_an_operators_keepalived_is_left_alone(lan, tmp_path):
    node, neighbour, _ = lan.nodes
    config = tmp_path / "own.conf"
    config.write_text(
        "vrrp_instance own {\ninterface eth0\nvirtual_router_id 51\npriority 100\n"
        f"unicast_peer {{\n{neighbour.source(V4)}\n}}\nvirtual_ipaddress {{\n{OTHER}\n}}\n}}\n"
    )
    files = ["-f", config, "-p", tmp_path / "own.pid", "-r", tmp_path / "own-vrrp.pid"]
    own = lan.stack.enter_context(
        subprocess.Popen(["nsenter", f"--net={node.path}", process.find_program(), "-nPB", *files])
    )
    lan.stack.callback(own.terminate)
    lan.share(V4)
    assert 51 in neighbour.survey(V4).router_ids
    for one in lan.nodes:
        one.send(f.FloatingAssignments())
    node.assign(OTHER, lan.nodes)
    wait_until(lambda: node.report(OTHER).error, 20, "the operator's address is refused")
    node.send(f.FloatingAssignments())
    wait_until(lambda: not any(one.reports for one in lan.nodes), 30, "all instances have ended")
    assert (own.poll(), lan.holders(OTHER), lan.holders(V4)) == (None, [node], [])


@pytest.mark.full
@pytest.mark.parametrize("daemon", ["running", "restarted", "upgraded"])
def test_a_standby_takes_over_after_its_interface_was_recreated(lan, daemon):
    pair = lan.nodes[:2]
    holder = lan.share(V4, pair)
    [standby] = set(pair) - {holder}
    before = standby.pids()
    if daemon != "running":
        standby.stop_daemon()
    standby.sh("ip link delete eth0")
    standby.create_interface(lan)
    if daemon == "upgraded":  # 0.5.0 did not record the index
        (standby.directory / "run" / V4 / "ifindex").unlink(missing_ok=True)
    standby.assign(V4, pair)
    if daemon != "upgraded":
        wait_until(lambda: not Path(f"/proc/{before[0]}/exe").exists(), 20, "keepalived is restarted")
        assert lan.settled(V4, pair) is holder
    holder.power_off()
    wait_until(lambda: standby.has(V4), 70, "the standby takes over")
    assert lan.settled(V4, [standby]) is standby
