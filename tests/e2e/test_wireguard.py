"""The WireGuard underlay on labs whose nodes are behind NAT. Each case has a lab of its own."""

import json
import os
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import layout, nodes
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.private_labs import new_lab
from tests.e2e.traffic import http_get, traffic, wait_for_response
from tests.e2e.wireguard import paths, wait_for_paths
from tests.plugins.prerequisites import missing_programs

_MISSING = missing_programs(tcpdump="tcpdump", wirefilter="vde2")
pytestmark = [pytest.mark.lab, pytest.mark.wireguard, pytest.mark.skipif(bool(_MISSING), reason=_MISSING)]

DELAY_SECONDS = int(os.environ.get("SWARMPY_DELAY_SECONDS", "60"))
SECRET, CONTROL = "for-the-overlay-only", "sent-in-the-clear"
STACK = f"""
services:
  web:
    image: {WEB_1}
    ports: ["8080:80"]
    deploy: {{placement: {{constraints: [node.hostname == w2]}}, update_config: {{monitor: 1ms}}}}
    command: [sh, -c, "yes {SECRET} | head -n 10000 >/www/large; exec httpd -f -h /www"]
    init: true
  store:
    image: registry:5000/sleeper
    volumes: ["data:/data"]
    deploy: {{placement: {{constraints: [node.labels.store == yes]}}, update_config: {{monitor: 1ms}}}}
volumes:
  data:
"""


@contextmanager
def blocked_port(cluster: Cluster, node: str) -> Iterator[None]:
    chain = "chain in { type filter hook input priority -10; udp dport 51820 drop; }"
    cluster.exec_on(node, "nft", f"table inet block {{ {chain}; }}")
    yield
    cluster.exec_on(node, "nft", "delete table inet block")


def on_lab(nat: str, *, underlay: str = "wireguard", managers: int = 1) -> pytest.MarkDecorator:
    """Run the test on a lab with two workers and `lab up --nat NAT`."""
    return pytest.mark.parametrize(
        "cluster", [(nat, underlay, managers)], indirect=True, ids=[nat or "no-nat"]
    )


@pytest.fixture
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    nat, underlay, managers = request.param
    name, kinds = f"wg-{os.getpid()}", layout.parse_nat(nat) if nat else {}
    lab = labs.up(name, print, managers=managers, workers=2, underlay=underlay, behind_nat=kinds, owned=True)
    try:
        yield Cluster(lab)
    finally:
        labs.down(name, print)


def deploy(cluster: Cluster) -> None:
    """Run `web` on w2, and `store` with its volume on w1."""
    cluster.swarmpy("node", "update", "--label-add", "store=yes", "w1")
    cluster.swarmpy("stack", "deploy", "--detach=false", "-c", "-", "app", stdin=STACK, seconds=90)
    wait_until(lambda: talks(cluster), 60, "store reaches web")


def in_store(cluster: Cluster, script: str, node: str = "w1") -> str:
    (container,) = cluster.container_ids("app_store", node)
    return cluster.engine("exec", container, "sh", "-c", script, node=node, check=False).stdout


def talks(cluster: Cluster) -> bool:
    """Return whether `store` can download a file of many full-size packets through the VIP of `web`."""
    script = f"timeout 5 wget -qO /data/large http://web/large && grep -c {SECRET} /data/large"
    return in_store(cluster, script) == "10000\n"


def task_ids(cluster: Cluster) -> list[str]:
    return [task["ID"] for service in ("app_web", "app_store") for task in cluster.tasks(service)]


def address(cluster: Cluster, node: str) -> str:
    return cluster.lab.node(node).address


@contextmanager
def capture(cluster: Cluster, path: Path) -> Iterator[None]:
    """Record every frame that crosses the switch.

    As a control, w1 ends the block with a request in cleartext, which the recording must contain.
    """
    switch = nodes.require_running(cluster.lab, cluster.lab.node(layout.SWITCH))
    command = ["nsenter", "-t", str(switch.pid), "-n", "tcpdump", "-i", "br0", "-B", "32768", "-U", "-w", "-"]
    with path.open("wb") as file, subprocess.Popen(command, stdout=file, stderr=subprocess.PIPE) as tcpdump:
        try:
            assert b"listening on br0" in tcpdump.stderr.readline()
            yield
            http_get(cluster, "w1", f"{address(cluster, 'm1')}:8080/{CONTROL}")
            wait_until(lambda: CONTROL.encode() in path.read_bytes(), 15, "the capture finds cleartext")
        finally:
            tcpdump.send_signal(signal.SIGINT)
            assert b"\n0 packets dropped by kernel" in tcpdump.stderr.read()


def captured_bytes(path: Path, expression: str) -> int:
    """Return the size of the recorded frames that match a pcap filter."""
    command = ["tcpdump", "-r", "-", "-w", "-", expression]
    return len(subprocess.run(command, input=path.read_bytes(), capture_output=True, check=True).stdout)


def stack_talks_and_moves_a_volume_without_cleartext(cluster: Cluster, tmp_path: Path) -> None:
    row = wait_for_paths(cluster)["w1-w2"]
    assert (row["Via"], row["MTU"]) == (f"{address(cluster, 'w2')}:51820", "1420")
    assert f"client={address(cluster, 'c1')}" in wait_for_response(
        cluster, "c1", f"{address(cluster, 'm1')}:8080"
    )

    cluster.swarmpy("node", "update", "--label-add", "store=yes", "w2")
    with capture(cluster, recording := tmp_path / "pcap"):
        assert talks(cluster)
        cluster.swarmpy("volume", "move", "app_data", "--to", "w2", seconds=90)
    assert cluster.wait_running("app_store", 1)[0]["Node"] == "w2"
    assert in_store(cluster, f"grep -c {SECRET} /data/large", "w2") == "10000\n"
    assert SECRET.encode() not in recording.read_bytes()
    between_workers = f"udp port 51820 and src {address(cluster, 'w2')} and dst {address(cluster, 'w1')}"
    assert captured_bytes(recording, between_workers) > 10000 * len(SECRET)


def new_address_new_keys_and_reboot_heal(cluster: Cluster) -> None:
    moved = labs.change_address(cluster.lab, cluster.lab.node("w1"))
    seconds = wait_until(lambda: talks(cluster), 60, "store reaches web from its new address")
    print(f"traffic passed {seconds:.1f} s after the address changed")
    wait_until(lambda: paths(cluster)["m1-w1"]["Via"] == f"{moved}:51820", 60, "m1 sends to the new address")
    wait_for_paths(cluster)

    def keys() -> set[str]:
        url = ("--unix-socket", "/run/swarmpy/swarmpy.sock", "http://localhost/swarmpy/v1/underlay")
        return {
            node["PublicKey"]
            for node in json.loads(cluster.exec_on("m1", "curl", "-s", *url).stdout)["Nodes"]
        }

    old = keys()
    cluster.swarmpy("swarm", "update", "--wireguard-rotate-keys")
    assert len(keys() - old) == 3
    seconds = wait_until(lambda: talks(cluster), 60, "store reaches web with the new keys")
    print(f"traffic passed {seconds:.1f} s after the rotation")

    cluster.kill("w2", "node")
    cluster.start("w2", "node")
    wait_until(lambda: talks(cluster), 90, "store reaches web after w2 has rebooted")
    wait_for_paths(cluster)


def removal_cuts_off(cluster: Cluster) -> None:
    """Without its daemon, w1 keeps its tunnel and containers: only the other nodes can cut it off."""
    tunnel_addresses = [
        cluster.exec_on(node, "ip", "-br", "-4", "addr", "show", "swarmpy-wg")
        .stdout.split()[2]
        .partition("/")[0]
        for node in ("m1", "w2")
    ]

    def answering() -> int:
        ping = ("busybox", "ping", "-c", "2", "-W", "2")
        return sum(not cluster.exec_on("w1", *ping, one, check=False).returncode for one in tunnel_addresses)

    cluster.kill("w1", "daemon")
    assert answering() == 2
    cluster.swarmpy("node", "rm", "--force", "w1")
    wait_until(lambda: answering() == 0, 30, "no node answers w1 in the tunnel")
    assert not talks(cluster)
    assert list(paths(cluster)) == ["m1-w2"]


@pytest.mark.full
@pytest.mark.engines
@pytest.mark.timeout(600)
@on_lab("m1,w1,w2")
def test_a_stack_across_nats_is_private_and_heals_until_its_node_is_removed(
    cluster: Cluster, tmp_path: Path
) -> None:
    deploy(cluster)
    stack_talks_and_moves_a_volume_without_cleartext(cluster, tmp_path)
    cluster.swarmpy("volume", "move", "app_data", "--to", "w1", seconds=90)
    assert cluster.wait_running("app_store", 1)[0]["Node"] == "w1"
    new_address_new_keys_and_reboot_heal(cluster)
    removal_cuts_off(cluster)


@pytest.mark.full
@on_lab("m1,w1=random,w2=random")
def test_manager_relays_where_hole_punching_fails_even_while_daemons_restart(
    cluster: Cluster, tmp_path: Path
) -> None:
    deploy(cluster)
    assert wait_for_paths(cluster, w1_w2="relayed")["w1-w2"]["Via"] == "m1"
    with capture(cluster, recording := tmp_path / "pcap"):
        assert talks(cluster)
    assert SECRET.encode() not in recording.read_bytes()
    assert "No problems found." in cluster.swarmpy("net", "doctor").stdout

    before, everyone = task_ids(cluster), ("m1", "w1", "w2")
    cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    with traffic(cluster, f"{address(cluster, 'm1')}:8080", rate=10) as requests:
        for node in everyone:
            cluster.kill(node, "daemon")
        assert talks(cluster), "without any daemon, and so without a quorum"
        for node in everyone:
            cluster.start(node, "daemon")
        wait_for_paths(cluster, w1_w2="relayed")
        assert talks(cluster)
    requests.assert_no_failures(min_requests=10)
    assert task_ids(cluster) == before


@pytest.mark.full
@on_lab("", underlay="plain")
def test_switches_both_ways_unless_the_port_is_blocked(cluster: Cluster, tmp_path: Path) -> None:
    def is_cleartext() -> bool:
        wait_until(lambda: talks(cluster), 60, "store reaches web")
        with capture(cluster, tmp_path / "pcap"):
            assert talks(cluster)
        return SECRET.encode() in (tmp_path / "pcap").read_bytes()

    def switch(underlay: str, *, check: bool = True) -> subprocess.CompletedProcess[str]:
        return cluster.swarmpy("swarm", "update", "--underlay", underlay, check=check, seconds=150)

    deploy(cluster)
    before = task_ids(cluster)
    with blocked_port(cluster, "w1"):
        refused = switch("wireguard", check=False)
    assert (refused.returncode, "w1" in refused.stderr) == (1, True), refused.stderr
    assert is_cleartext()
    switch("wireguard")
    assert not is_cleartext()

    with blocked_port(cluster, "m1"):
        wait_for_paths(cluster, m1_w1="down", m1_w2="down")
        assert "PROBLEM m1: UDP port 51820 is blocked" in cluster.swarmpy("net", "doctor", check=False).stdout
    wait_for_paths(cluster)
    switch("plain")
    assert is_cleartext()
    assert task_ids(cluster) == before


@pytest.mark.full
@on_lab("m1,w1", underlay="plain")
def test_doctor_recommends_wireguard_and_the_switch_cures_nat(cluster: Cluster) -> None:
    report = cluster.swarmpy("net", "doctor", "--format", "json", check=False)
    found = {
        one["node"]: one["help"]
        for one in json.loads(report.stdout)["findings"]
        if "behind NAT" in one["what"]
    }
    assert (report.returncode, sorted(found)) == (1, ["m1", "w1"])
    assert "swarmpy swarm update --underlay wireguard" in found["w1"]
    cluster.swarmpy("swarm", "update", "--underlay", "wireguard", seconds=150)
    deploy(cluster)
    wait_for_paths(cluster)
    cluster.swarmpy("net", "doctor")
    assert cluster.swarmpy("swarm", "update", "--underlay", "plain", check=False, seconds=150).returncode == 1
    assert talks(cluster)


@pytest.mark.full
@pytest.mark.timeout(DELAY_SECONDS + 400)
@on_lab("m1,w1,w2", managers=3)
def test_delay_and_loss_mark_no_node_down_and_change_no_leader(cluster: Cluster) -> None:
    """A packet between two nodes crosses two links: it takes 80 ms, and 1% are lost, in each direction."""

    def logged(phrase: str) -> int:
        logs = (nodes.log_path(cluster.lab, node, "daemon") for node in cluster.lab.members)
        return sum(log.read_text().count(phrase) for log in logs)

    deploy(cluster)
    wait_for_paths(cluster)
    phrases = ("node down:", "leadership acquired:", "leadership ended:")
    before, tasks = [logged(phrase) for phrase in phrases], task_ids(cluster)
    assert before[1] > 0, "the log has elections under this phrase"
    labs.add_delay(cluster.lab, cluster.managers + cluster.workers, 40, 0.5)
    end, writes = time.monotonic() + DELAY_SECONDS, 0
    while time.monotonic() < end:
        writes += 1
        cluster.swarmpy("node", "update", "--label-add", f"round={writes}", "w1", node="m2")
        wait_until(
            lambda: "version=1" in in_store(cluster, "timeout 10 wget -qO- http://web/"), 30, "web answers"
        )
        time.sleep(3)
    assert [logged(phrase) for phrase in phrases] == before
    assert task_ids(cluster) == tasks
    assert all(float(row["RTT"].removesuffix("ms")) > 120 for row in wait_for_paths(cluster).values())
    print(f"{writes} writes; direct paths lost: {logged('up=False')}")


@pytest.mark.full
def test_a_join_with_a_dead_tunnel_fails_and_names_the_port() -> None:
    with new_lab("dead", workers=1, underlay="wireguard") as cluster:
        cluster.swarmpy("leave", node="w1", seconds=120)
        token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
        with blocked_port(cluster, "m1"), blocked_port(cluster, "w1"):
            manager = f"{cluster.lab.node('m1').address}:2377"
            done = cluster.swarmpy("join", "--token", token, manager, node="w1", check=False, seconds=90)
        assert (done.returncode, "allow UDP port 51820" in done.stderr) == (1, True), done.stderr
        tunnel = ("info", "--format", "json")
        wait_until(
            lambda: "SwarmpyTunnelPort" not in cluster.swarmpy(*tunnel, node="w1").stdout, 90, "it recovers"
        )
