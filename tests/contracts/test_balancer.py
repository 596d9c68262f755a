"""Contract tests for ports.Balancer on the real kernel, with a client and three backends on one bridge.

To test another implementation, add a factory to FACTORIES in balancer_lab.py.
"""

import asyncio
import socket
import subprocess
import threading
from collections import Counter
from contextlib import ExitStack
from itertools import pairwise
from pathlib import Path
from unittest.mock import patch

import pytest

from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.connections import KernelConnections
from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import NftBalancer, balancer_rules, fingerprint, libnftables, used_vips
from swarmpy.ports import Balancer, NetworkError, SandboxTable, VirtualService
from tests.contracts.balancer_lab import (
    BACKENDS,
    BACKENDS6,
    CLIENT,
    CLIENT6,
    VIP,
    VIP6,
    answers,
    balancer,
    lab,
    large_table,
    leftovers,
    rules,
    table,
)
from tests.contracts.netlab import (
    Lab,
    call,
    connect,
    exchange,
    flows,
    half_close,
    hammer,
    ip,
    raw_sctp,
    sctp_init,
    tcp_pair,
    udp_socket,
    without_syn_retransmits,
)

__all__ = ["balancer", "lab"]

pytestmark = pytest.mark.root


async def test_round_robin_preserves_source_address(balancer: Balancer, lab: Lab) -> None:
    await balancer.apply(lab.client, table(*BACKENDS), None)
    seen = [call(lab.client, VIP, 80) for _ in range(9)]
    assert Counter(who for who, _ in seen) == dict.fromkeys(BACKENDS, 3)
    assert {source for _, source in seen} == {CLIENT}


async def test_canaries_get_their_share_of_the_connections(balancer: Balancer, lab: Lab) -> None:
    before, digests = None, set()
    for vip, backends in ((VIP, BACKENDS), (VIP6, BACKENDS6)):
        for canaries, percent, expected in (
            (backends[2:], 20, [4, 4, 2]), (backends[2:], 60, [2, 2, 6]), (backends[1:], 40, [6, 2, 2]),
            ((), 0, [2, 2, 2]),
        ):  # fmt: skip
            wanted = SandboxTable(services=(VirtualService(vip, backends, canaries, percent),))
            digests.add(digest := await balancer.apply(lab.client, wanted, before))
            assert answers(lab.client, vip, sum(expected)) == dict(zip(backends, expected, strict=True))
            assert await balancer.observe(lab.client) == digest
            before = wanted
    assert len(digests) == 8


async def test_vip_forwards_all_tcp_and_udp_ports(balancer: Balancer, lab: Lab) -> None:
    await balancer.apply(lab.client, table(*BACKENDS), None)
    assert answers(lab.client, VIP, port=8080) == dict.fromkeys(BACKENDS, 2)
    seen = set()
    for _ in range(6):
        with udp_socket(lab.client, VIP, 8080) as made:
            made.send(b"x")
            seen.add(tuple(made.recv(100).decode().split()))
    assert seen == {(address, CLIENT) for address in BACKENDS}


async def test_backend_can_reach_itself_through_its_vip(balancer: Balancer, lab: Lab) -> None:
    own = lab.backends[BACKENDS[0]]
    await balancer.apply(own, table(*BACKENDS), None)
    assert answers(own, VIP) == dict.fromkeys(BACKENDS, 2)


async def test_vip_answers_ping(balancer: Balancer, lab: Lab) -> None:
    await balancer.apply(lab.client, table(*BACKENDS), None)
    done = run_in_netns(lab.client, ping, VIP)
    assert "1 packets received" in done


def ping(address: str) -> str:
    done = subprocess.run(
        ["busybox", "ping", "-c1", "-W3", address], capture_output=True, text=True, check=False
    )
    return done.stdout + done.stderr


async def test_removed_backend_drains(balancer: Balancer, lab: Lab) -> None:
    first = table(*BACKENDS)
    await balancer.apply(lab.client, first, None)
    opened = [connect(lab.client, VIP, 80) for _ in range(3)]
    try:
        await balancer.apply(lab.client, table(*BACKENDS[1:]), first)
        assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS[1:], 3)
        assert sorted(exchange(connection) for connection, *_ in opened) == sorted(BACKENDS)
        await balancer.apply(lab.client, table(), table(*BACKENDS[1:]))
        assert sorted(exchange(connection) for connection, *_ in opened) == sorted(BACKENDS)
        await balancer.apply(lab.client, SandboxTable(), table())
        assert sorted(exchange(connection) for connection, *_ in opened) == sorted(BACKENDS)
    finally:
        for connection, *_ in opened:
            connection.close()


async def test_idle_connections_are_kept_for_days(lab: Lab) -> None:
    """nftables only. tests/uml covers IPVS."""
    balancer = NftBalancer()
    await balancer.apply(lab.client, table(*BACKENDS), None)
    made, *_ = connect(lab.client, VIP, 80)
    shown = run_in_netns(lab.client, Path("/proc/thread-self/net/nf_conntrack").read_text)
    flow = f"ESTABLISHED src={CLIENT} dst={VIP} sport={made.getsockname()[1]} "
    [left] = [int(line.split()[4]) for line in shown.splitlines() if flow in line]
    assert left > 4 * 24 * 3600
    made.close()
    await balancer.clear(lab.client)


@pytest.mark.parametrize("closer", ["client", "server"])
@pytest.mark.parametrize("path", ["ipv4", "ipv6", "own"])
async def test_half_closed_connection_is_kept(balancer: Balancer, lab: Lab, path: str, closer: str) -> None:
    vip, backend = (VIP6, BACKENDS6[0]) if path == "ipv6" else (VIP, BACKENDS[0])
    server = lab.backends[BACKENDS[0]]
    client = server if path == "own" else lab.client
    await balancer.apply(client, table(backend, vip=vip), None)
    with tcp_pair(client, vip, 81, server, 81) as (near, far):
        port = near.getsockname()[1]
        first, second = (near, far) if closer == "client" else (far, near)
        half_close(first, second)
        [flow] = flows(client, f"sport={port} dport=81 ")
        assert (flow[5], int(flow[4]) > 1800) == ("CLOSE_WAIT", True), flow
        # iptables cannot hide the client's FIN from IPVS. tests/qemu/test_ipvs.py has IPVS and nftables.
        if balancer.name == "ipvs" and (closer == "server" or isinstance(balancer._marker(), NftMarker)):
            assert int(ipvs_connection(client, port)[8]) > 1800
        second.shutdown(socket.SHUT_WR)
        assert first.recv(1) == b""
        if balancer.name == "ipvs":  # a closed connection must not linger, nor pin its source port
            assert ipvs_connection(client, port)[7] == "TIME_WAIT"


@pytest.mark.parametrize("path", ["ipv4", "ipv6", "direct"])
async def test_dead_connections_are_aborted(balancer: Balancer, lab: Lab, path: str) -> None:
    """At both ends, also in a call that waits, and whether or not the backend is still listed."""
    vip, (dead, alive, _) = (VIP6, BACKENDS6) if path == "ipv6" else (VIP, BACKENDS)
    dead_space, alive_space, _ = lab.backends.values()
    with ExitStack() as stack:
        await balancer.apply(lab.client, first := table(dead, vip=vip), None)
        target = dead if path == "direct" else vip
        doomed, _ = stack.enter_context(tcp_pair(lab.client, target, 82, dead_space, 82))
        closed, _ = stack.enter_context(tcp_pair(lab.client, target, 83, dead_space, 83))
        closed.close()  # it lingers in the kernel, but no program waits for it
        await balancer.apply(lab.client, table(alive, vip=vip), first)
        near, far = stack.enter_context(tcp_pair(lab.client, vip, 82, alive_space, 82))
        waiting = asyncio.create_task(asyncio.to_thread(doomed.recv, 1))
        assert await KernelConnections().abort(lab.client, [dead]) == 1
        with pytest.raises(ConnectionError):
            await waiting
        near.send(b"x")
        assert far.recv(1) == b"x"
        assert await KernelConnections().abort(alive_space, [CLIENT, CLIENT6]) >= 1
        with pytest.raises(ConnectionError):
            far.recv(1)


def ipvs_connection(space: str, port: int) -> list[str]:
    shown = run_in_netns(space, Path("/proc/thread-self/net/ip_vs_conn").read_text)
    [found] = [
        row for row in map(str.split, shown.splitlines()) if row[2] == f"{port:04X}" and row[4] == "0051"
    ]
    return found


async def test_udp_flow_moves_when_backend_is_removed(balancer: Balancer, lab: Lab) -> None:
    first = table(*BACKENDS[:2])
    await balancer.apply(lab.client, first, None)
    with udp_socket(lab.client, VIP, 80) as made, udp_socket(lab.client, VIP, 80) as other:
        by_backend = {}
        for item in (made, other):
            item.send(b"x")
            by_backend[item.recv(100).decode().split()[0]] = item
        assert set(by_backend) == set(BACKENDS[:2])
        await balancer.apply(lab.client, table(BACKENDS[1], BACKENDS[2]), first)
        by_backend[BACKENDS[0]].send(b"x")
        assert by_backend[BACKENDS[0]].recv(100).decode().split()[0] in BACKENDS[1:]
        by_backend[BACKENDS[1]].send(b"x")
        assert by_backend[BACKENDS[1]].recv(100).decode().split()[0] == BACKENDS[1]


async def test_udp_flow_older_than_service_reaches_it(balancer: Balancer, lab: Lab) -> None:
    other = table(BACKENDS[1], vip="10.50.0.3")  # so that flows are tracked
    await balancer.apply(lab.client, other, None)
    with udp_socket(lab.client, VIP, 80) as made:
        made.send(b"x")
        both = SandboxTable(services=(*table(BACKENDS[0]).services, *other.services))
        await balancer.apply(lab.client, both, other)
        made.send(b"x")
        assert made.recv(100).decode().split()[0] == BACKENDS[0]


async def test_refused_udp_flow_reaches_the_first_backend_without_a_scan(
    balancer: Balancer, lab: Lab
) -> None:
    await balancer.apply(lab.client, table(), None)
    with udp_socket(lab.client, VIP, 80) as flow:
        with pytest.raises((ConnectionRefusedError, PermissionError)):
            flow.send(b"x")
        with patch.object(conntrack, "delete_flows", wraps=conntrack.delete_flows) as scans:
            await balancer.apply(lab.client, table(BACKENDS[0]), table())
        flow.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)  # clears the refusal
        flow.send(b"x")
        assert flow.recv(100).decode().split()[0] == BACKENDS[0]
    assert not scans.called


@pytest.fixture
def client(lab: Lab):
    """The client's namespace, for rules of nftables alone."""
    yield lab.client
    run_in_netns(lab.client, libnftables.run, "flush ruleset\n")


async def test_a_removal_scans_only_a_sandbox_that_has_used_the_vip(client: str) -> None:
    nft, used = NftBalancer(), VirtualService("10.50.0.3", BACKENDS[:1])
    before, after = (SandboxTable((*table(*BACKENDS[:count]).services, used)) for count in (2, 1))
    run_in_netns(client, conntrack.delete_flows, lambda _flow: True)
    await nft.apply(client, before, None)
    assert answers(client, used.vip)
    with patch.object(conntrack, "delete_flows") as scans:
        await nft.apply(client, after, before)
    assert not scans.called


async def test_the_used_vips_cost_an_idle_kernel_nothing_and_never_expire(client: str) -> None:
    declared = [line for line in balancer_rules.base_rules() if "dynamic" in line]
    assert declared
    assert not [line for line in declared if "size" in line or "gc-interval" not in line]
    await NftBalancer().apply(client, table(*BACKENDS), None)
    assert answers(client, VIP)
    command = ["nft", "list", "set", *balancer_rules.TABLE.split(), "used4"]
    assert f"elements = {{ {VIP} }}" in run_in_netns(client, subprocess.check_output, command).decode()


@pytest.mark.parametrize("loss", ["", "deleted", "as in 0.8.0"])
@pytest.mark.parametrize(("vip", "backends"), [(VIP, BACKENDS), (VIP6, BACKENDS6)])
async def test_udp_flow_moves_whatever_became_of_its_record(client, monkeypatch, vip, backends, loss) -> None:
    nft, first, second = NftBalancer(), table(backends[0], vip=vip), table(backends[1], vip=vip)
    run_in_netns(client, conntrack.delete_flows, lambda _flow: True)
    with monkeypatch.context() as old:
        if loss == "as in 0.8.0":
            lines = [line for line in balancer_rules.base_rules() if "used" not in line]
            old.setattr(balancer_rules, "base_rules", lambda: lines)
        await nft.apply(client, first, None)
    with udp_socket(client, vip, 80) as flow:
        flow.send(b"x")
        assert flow.recv(100).decode().split()[0] == backends[0]
        if loss == "deleted":
            run_in_netns(client, libnftables.run, f"delete table {balancer_rules.TABLE}")
        await nft.apply(client, first, None)
        await nft.apply(client, second, first)
        flow.send(b"x")
        assert flow.recv(100).decode().split()[0] == backends[1]


@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("vip", [VIP, VIP6])
def test_the_marking_rules_of_ipvs_record_the_used_vips(client: str, vip: str, is_older: bool) -> None:
    marker = NftMarker()

    def scans() -> bool:
        with patch.object(conntrack, "delete_flows") as scan:
            run_in_netns(client, used_vips.delete_stale_flows, {vip: ()}, {vip})
        return scan.called

    def write() -> None:
        marker.write(
            client, table(*(BACKENDS6 if ":" in vip else BACKENDS), vip=vip), {vip: 1}, marker.read(client)
        )

    run_in_netns(client, conntrack.delete_flows, lambda _flow: True)
    run_in_netns(client, write)
    assert not scans()
    with udp_socket(client, vip, 80) as flow:
        flow.send(b"x")
    if is_older:
        run_in_netns(client, libnftables.run, "flush map inet swarmpy vip4; flush map inet swarmpy vip6")
        run_in_netns(client, write)
    assert scans()


@pytest.mark.parametrize("vip", [VIP, VIP6])
async def test_vip_without_backends_refuses_connections(balancer: Balancer, lab: Lab, vip: str) -> None:
    await balancer.apply(lab.client, table(vip=vip), None)
    with without_syn_retransmits(lab.client), pytest.raises(ConnectionRefusedError):
        call(lab.client, vip, 80)
    with udp_socket(lab.client, vip, 80) as made:
        with pytest.raises((ConnectionRefusedError, PermissionError)):
            made.send(b"x")
        with pytest.raises(ConnectionRefusedError):
            made.recv(100)


async def test_ipv6(balancer: Balancer, lab: Lab) -> None:
    both = SandboxTable(services=(VirtualService(VIP, BACKENDS[:1]), VirtualService(VIP6, BACKENDS6)))
    await balancer.apply(lab.client, both, None)
    seen = [call(lab.client, VIP6, 80) for _ in range(6)]
    assert Counter(who for who, _ in seen) == dict.fromkeys(BACKENDS6, 2)
    assert {source for _, source in seen} == {CLIENT6}
    with udp_socket(lab.client, VIP6, 80) as made:
        made.send(b"x")
        held = made.recv(100).decode().split()[0]
        left = tuple(item for item in BACKENDS6 if item != held)
        await balancer.apply(lab.client, table(*left, vip="fd50:0::2"), both)
        made.send(b"x")
        assert made.recv(100).decode().split()[0] in left


async def test_no_connection_fails_while_the_table_is_replaced(balancer: Balancer, lab: Lab) -> None:
    tables = [table(*BACKENDS), table(*BACKENDS[:1]), table(*BACKENDS[1:])]
    await balancer.apply(lab.client, tables[0], None)
    replaced = 0
    count = 2000 if balancer.name == "nftables" else 500  # User Mode Linux is slower
    loading = asyncio.create_task(asyncio.to_thread(hammer, lab.client, VIP, 80, count))
    while not loading.done():
        # Sometimes the previous table is unknown, as after a restart.
        before = tables[replaced % 3] if replaced % 5 else None
        await balancer.apply(lab.client, tables[(replaced + 1) % 3], before)
        replaced += 1
    made = await loading  # re-raises any failure
    assert made.total() == count
    assert set(made) == set(BACKENDS)
    assert replaced > (10 if balancer.name == "nftables" else 3)


async def test_fingerprint_detects_external_changes(balancer: Balancer, lab: Lab) -> None:
    wanted = table(*BACKENDS)
    assert await balancer.observe(lab.client) == ""
    print_of = await balancer.apply(lab.client, wanted, None)
    assert print_of
    assert await balancer.observe(lab.client) == print_of
    assert await balancer.apply(lab.client, wanted, wanted) == print_of
    restarted = type(balancer)()
    assert await restarted.observe(lab.client) == print_of
    assert await restarted.apply(lab.client, wanted, None) == print_of
    other = await balancer.apply(lab.client, table(*BACKENDS[1:]), wanted)
    assert await balancer.observe(lab.client) == other != print_of
    # The result is the same if `before` is wrong or unknown.
    assert await balancer.apply(lab.client, wanted, table("10.50.0.99", vip="10.50.0.98")) == print_of
    assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS, 2)
    await balancer.clear(lab.client)
    assert await balancer.observe(lab.client) == ""
    with pytest.raises(NetworkError, match="cannot open network namespace"):
        await balancer.observe("/run/netns/there-is-none")
    await balancer.clear("/run/netns/there-is-none")


DRIFTS = (
    "flush ruleset",
    "delete table inet swarmpy",
    "flush table inet swarmpy",
    "flush chain inet swarmpy v4.10.50.0.2",
    "flush map inet swarmpy vip4",
    "delete element inet swarmpy vip4 { 10.50.0.2 }",
    "add element inet swarmpy vip4 { 10.50.0.3 : drop }",
    "insert rule inet swarmpy out drop",
    "add chain inet swarmpy more",
    "add table inet swarmpy { flags dormant; }",
    "flush chain inet swarmpy out; delete chain inet swarmpy out",
)


@pytest.mark.parametrize("damage", DRIFTS)
async def test_drift_is_detected_and_repaired(lab: Lab, damage: str) -> None:
    balancer, wanted = NftBalancer(), table(*BACKENDS)
    try:
        print_of = await balancer.apply(lab.client, wanted, None)
        run_in_netns(lab.client, libnftables.run, "table ip other {}\n")
        assert await balancer.observe(lab.client) == print_of
        run_in_netns(
            lab.client,
            libnftables.run,
            damage.replace("; ", "\n") + "\n" if "{" not in damage else damage + "\n",
        )
        assert await balancer.observe(lab.client) == ""
        assert await balancer.apply(lab.client, wanted, wanted) == print_of
        assert await balancer.observe(lab.client) == print_of
        assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS, 2)
    finally:
        await balancer.clear(lab.client)
        run_in_netns(lab.client, libnftables.run, "flush ruleset\n")


async def test_provisional_fingerprint_is_finalized(lab: Lab) -> None:
    first, second, balancer = table(*BACKENDS), table(*BACKENDS[1:]), NftBalancer()
    try:
        await balancer.apply(lab.client, first, None)
        print_of = await balancer.apply(lab.client, second, first)
        assert await NftBalancer().observe(lab.client) == print_of, "also for a restarted agent"
        run_in_netns(lab.client, libnftables.run, "table ip other {}\n")
        assert await balancer.observe(lab.client) == print_of
        assert await NftBalancer().observe(lab.client) == print_of
        await balancer.apply(lab.client, first, second)
        run_in_netns(lab.client, libnftables.run, "flush chain inet swarmpy v4.10.50.0.2\n")
        assert await balancer.observe(lab.client) == ""
    finally:
        await balancer.clear(lab.client)
        run_in_netns(lab.client, libnftables.run, "flush ruleset\n")


def test_ipvs_marks_are_updated_provisionally_and_then_finalized(lab: Lab) -> None:
    marker, space = NftMarker(), lab.client

    def update(wanted, number):
        marker.write(space, wanted, {VIP: number}, marker.read(space, vips_only=True))

    def steps():
        update(table(), 1)
        update(table(*BACKENDS), 2)
        assert marker.read(space, vips_only=True).fingerprint.provisional
        assert marker.read(space, vips_only=True).numbers == marker.read(space).numbers == {VIP: 2}
        libnftables.run("table ip other {}\n")
        assert NftMarker().read(space).label == marker.label(table(*BACKENDS))
        update(table(), 3)
        libnftables.run("flush map inet swarmpy vip4\n")
        assert marker.read(space).label == ""

    try:
        run_in_netns(space, steps)
    finally:
        run_in_netns(space, libnftables.run, "flush ruleset\n")


async def test_interrupted_update_is_repeated(lab: Lab) -> None:
    """Simulates a crash between the transaction and the deletion of stale flows."""
    first, second = table(BACKENDS[0]), table(BACKENDS[1])

    def short(commands: str) -> None:
        libnftables.run(commands)
        raise NetworkError("interrupted")

    try:
        await NftBalancer().apply(lab.client, first, None)
        with udp_socket(lab.client, VIP, 80) as flow:
            flow.send(b"x")
            assert flow.recv(100).decode().split()[0] == BACKENDS[0]
            with pytest.raises(NetworkError, match="interrupted"):
                await NftBalancer(short).apply(lab.client, second, first)
            print_of = await NftBalancer().apply(lab.client, second, None)
            flow.send(b"x")
            assert flow.recv(100).decode().split()[0] == BACKENDS[1]
        assert await NftBalancer().observe(lab.client) == print_of
    finally:
        await NftBalancer().clear(lab.client)


async def test_missing_library_is_reported(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(libnftables, "SONAME", "libnftables-of-another-machine.so.1")
    libnftables._load_library.cache_clear()
    try:
        assert not await NftBalancer().probe()
        assert "apt-get install libnftables1" in caplog.text
    finally:
        libnftables._load_library.cache_clear()


async def test_rejected_rule_is_reported(caplog: pytest.LogCaptureFixture) -> None:
    def refuse(commands: str) -> None:
        libnftables.run(commands.replace("dnat ip to numgen", "dnat ip to nonsense"))

    assert not await NftBalancer(refuse).probe()
    assert "nftables load balancing unavailable: error=nftables command failed" in caplog.text


@pytest.mark.parametrize("bad", ["10.0.0.1; flush ruleset", "10.0.0.1 }", "", "web"])
async def test_invalid_address_is_rejected(lab: Lab, bad: str) -> None:
    for wanted in (table(bad), table(*BACKENDS, vip=bad)):
        with pytest.raises(NetworkError, match=r"invalid value .* in a ruleset"):
            await NftBalancer().apply(lab.client, wanted, None)
    assert rules(lab.client) == ""


async def test_sctp_is_load_balanced(balancer: Balancer, lab: Lab) -> None:
    """Checks only the first packet, because not every kernel has SCTP sockets."""
    await balancer.apply(lab.client, table(*BACKENDS), None)
    with ExitStack() as opened:
        heard = [opened.enter_context(raw_sctp(space)) for space in lab.backends.values()]
        sender = opened.enter_context(raw_sctp(lab.client))
        for port in range(40001, 40007):
            sender.sendto(sctp_init(port, 80), (VIP, 0))
        for item in heard:
            for _ in range(2):
                packet = item.recv(2000)
                assert packet[12:16] == socket.inet_aton(CLIENT)
                assert packet[22:24] == (80).to_bytes(2)


async def test_unmanaged_rules_are_preserved(balancer: Balancer, lab: Lab) -> None:
    def others(act: str) -> None:
        """Add rules like those for the Engine's embedded DNS server."""
        if balancer.name == "nftables":
            dns = "{ chain DOCKER_OUTPUT { ip daddr 127.0.0.11 udp dport 53 dnat to 127.0.0.11:4053; }\n}"
            libnftables.run(f"table ip nat {dns}\n" if act == "make" else "flush ruleset\n")
            return
        flush = "-F DOCKER_OUTPUT\n-X DOCKER_OUTPUT"
        rule = ":DOCKER_OUTPUT - [0:0]\n-A DOCKER_OUTPUT -d 127.0.0.11 -p udp -j DNAT --to 127.0.0.11:4053"
        text = f"*nat\n{rule if act == 'make' else flush}\nCOMMIT\n"
        subprocess.run(["iptables-legacy-restore", "--noflush"], input=text, text=True, check=True)

    run_in_netns(lab.client, others, "make")
    before = leftovers(balancer.name, lab.client)
    assert "127.0.0.11" in before
    await balancer.apply(lab.client, table(*BACKENDS), None)
    await balancer.apply(lab.client, table(*BACKENDS[1:]), None)
    await balancer.clear(lab.client)
    # A table is listed from its first use on, even when it is empty.
    assert set(leftovers(balancer.name, lab.client).splitlines()) - set(before.splitlines()) <= EMPTY_TABLES
    assert "127.0.0.11" in leftovers(balancer.name, lab.client)
    run_in_netns(lab.client, others, "remove")


EMPTY_TABLES = {
    line
    for table in ("mangle", "nat", "filter")
    for chain in ("PREROUTING", "INPUT", "FORWARD", "OUTPUT", "POSTROUTING")
    for line in (f"*{table}", f":{chain} ACCEPT ", "COMMIT")
}


async def test_update_among_1000_services_is_incremental(lab: Lab) -> None:
    sent: list[str] = []

    def run(commands: str) -> str:
        sent.append(commands)
        return libnftables.run(commands)

    balancer = NftBalancer(run)
    try:
        first = await balancer.apply(lab.client, large_table(), None)
        assert len(sent) == 1, "one transaction"
        assert rules(lab.client).count("numgen inc mod 10") == 1000
        second = await balancer.apply(lab.client, large_table(changed=500), large_table())
        assert len(sent) == 2
        # delete the marker, flush one service's chain, add its two rules, add a marker
        assert len(sent[1].splitlines()) == 5
        assert await balancer.observe(lab.client) == second != first
        shown = run_in_netns(lab.client, libnftables.run, "list chain inet swarmpy v4.10.51.2.1\n")
        assert "10.52.0.10" in shown
        assert "10.52.0.0" not in shown
    finally:
        await balancer.clear(lab.client)


async def test_10_and_100_services_need_the_same_transactions(balancer: Balancer, lab: Lab) -> None:
    """Every container on the network repeats each update."""

    async def cost(wanted: SandboxTable, before: SandboxTable | None) -> tuple[int, int]:
        """Return the numbers of nftables transactions and of netlink datagrams read."""
        with (
            patch.object(libnftables, "_check_socket", wraps=libnftables._check_socket) as transactions,
            patch.object(Netlink, "_receive", autospec=True, side_effect=Netlink._receive) as replies,
        ):
            await balancer.apply(space, wanted, before)
        return transactions.call_count, replies.call_count

    costs = {}
    for count in (10, 100):
        space = lab.space(f"s{count}")
        others = [VirtualService(f"10.51.0.{number}", BACKENDS[:1]) for number in range(1, count)]
        steps = [(), table().services, table(*BACKENDS).services, table(BACKENDS[0]).services, ()]
        tables = [SandboxTable((*services, *others)) for services in steps]
        assert (await cost(tables[0], None))[0] <= 2, "the rules, and their fingerprint"
        costs[count] = [await cost(wanted, before) for before, wanted in pairwise(tables)]
        await balancer.clear(space)
    assert costs[10] == costs[100]
    assert all(transactions <= 1 for transactions, _ in costs[100])


def test_an_unchanged_ruleset_is_read_once_after_a_foreign_change() -> None:
    """The DNS rules and the Engine's follow ours in every container."""
    marker, wanted = NftMarker(), table(*BACKENDS)

    def steps():
        marker.write("", wanted, {VIP: 1}, marker.read(""))
        libnftables.run("table ip other {}\n")
        with patch.object(fingerprint, "_read_structure", wraps=fingerprint._read_structure) as reads:
            assert {marker.read("").label for _ in range(5)} == {marker.label(wanted)}
        assert reads.call_count == 1
        libnftables.run("flush map inet swarmpy vip4\n")
        assert marker.read("").label == ""

    run_in_new_netns(steps)


def test_waiting_for_rule_release_does_not_hold_the_lock(monkeypatch: pytest.MonkeyPatch) -> None:
    """A transaction that removes rules spends most of its time waiting for the kernel."""
    settle, finished = libnftables._wait_for_release, threading.Event()

    def meanwhile() -> None:
        monkeypatch.setattr(libnftables, "_wait_for_release", settle)
        other = threading.Thread(
            target=lambda: (run_in_new_netns(libnftables.run, "add table inet two\n"), finished.set())
        )
        other.start()
        assert finished.wait(10)
        other.join()
        settle()

    monkeypatch.setattr(libnftables, "_wait_for_release", meanwhile)
    run_in_new_netns(libnftables.run, "add table inet one\ndelete table inet one\n")
    assert finished.is_set()


async def test_sandboxes_start_with_different_backends(lab: Lab) -> None:
    """Otherwise the first backend would get every client's first connection."""
    balancer = NftBalancer()
    spaces = [lab.space(f"many{number}") for number in range(12)]
    for number, space in enumerate(spaces):
        lab.plug(space, "eth0", "br0", f"10.50.0.{100 + number}/24")
        await balancer.apply(space, table(*BACKENDS), None)
    assert len({call(space, VIP, 80)[0] for space in spaces}) > 1


async def test_recreated_sandbox_starts_empty(balancer: Balancer) -> None:
    made = Lab()
    space = made.space("gone")
    print_of = await balancer.apply(space, table(*BACKENDS), None)
    ip(f"netns del {made.name(space)}")
    ip(f"netns add {made.name(space)}")
    assert await balancer.observe(space) == ""
    assert await balancer.apply(space, table(*BACKENDS), table(*BACKENDS)) == print_of
    made.close()
    await balancer.clear(space)
    with pytest.raises(NetworkError):
        await balancer.apply(space, table(*BACKENDS), None)


def test_host_namespace_is_untouched() -> None:
    before = libnftables.run("list ruleset\n"), ip("link")
    made = Lab()
    made.bridge("br0")
    space = made.space("one")
    made.plug(space, "eth0", "br0", "10.50.0.99/24")
    asyncio.run(NftBalancer().apply(space, table(*BACKENDS), None))
    assert (libnftables.run("list ruleset\n"), ip("link")) == before
    made.close()
    assert made.prefix not in ip("netns list")
