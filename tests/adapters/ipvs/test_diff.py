"""IPVS balancer tests that need no IPVS: command ordering, and nftables marking on the real kernel.

tests/uml covers the whole balancer on a kernel with IPVS.
"""

import asyncio
import re
import socket
import subprocess
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.adapters.balancer_fallback import FallbackBalancer, MigratingBalancer
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.ipvs import IpvsBalancer, diff, drain_ipvs, kernel
from swarmpy.adapters.ipvs.diff import MARK, NO_BACKENDS, Command, CommandType, RealServer, Service
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import NftBalancer, libnftables
from swarmpy.daemon import BALANCERS, make_balancer, parser
from swarmpy.node import record
from swarmpy.ports import NetworkError, Return, SandboxTable, VirtualService
from tests.contracts.netlab import Lab, call, udp_socket, without_syn_retransmits

pytestmark = pytest.mark.root

VIPS = ("10.50.0.2", "10.50.0.3", "fd50::2")
vips = st.dictionaries(st.sampled_from(VIPS), st.lists(st.integers(1, 4), max_size=5), max_size=3).map(
    lambda found: {
        vip: tuple(f"fd50::1{item}" if ":" in vip else f"10.50.0.1{item}" for item in sorted(chosen))
        for vip, chosen in found.items()
    }
)


class Kernel:
    """A model of IPVS that rejects the same commands as the kernel."""

    def __init__(self) -> None:
        self.services: dict[int, dict[str, RealServer]] = {}
        self.schedulers: dict[int, str] = {}

    def seen(self) -> dict[int, Service]:
        return {
            mark: Service(dict(servers), self.schedulers[mark]) for mark, servers in self.services.items()
        }

    def do(self, step: Command, busy: int = 0) -> None:
        match step.kind:
            case CommandType.ADD_SERVICE:
                assert step.mark not in self.services
                self.services[step.mark], self.schedulers[step.mark] = {}, step.scheduler
            case CommandType.SET_SERVICE:
                self.schedulers[step.mark] = step.scheduler
            case CommandType.REMOVE_SERVICE:
                del self.services[step.mark]
            case CommandType.ADD_SERVER:
                assert step.server not in self.services[step.mark]
                self.services[step.mark][step.server] = RealServer(step.weight, busy)
            case CommandType.SET_SERVER:
                held = self.services[step.mark][step.server]
                self.services[step.mark][step.server] = RealServer(step.weight, held.connections)
            case CommandType.REMOVE_SERVER:
                del self.services[step.mark][step.server]


@given(st.lists(vips, min_size=1, max_size=4), st.integers(0, 1))
def test_any_table_sequence_converges(tables: list[dict[str, tuple[str, ...]]], busy: int) -> None:
    state, numbers = Kernel(), dict[str, int]()
    for wanted in tables:
        numbers = diff.assign_numbers(wanted, numbers, state.seen())
        assert len(set(numbers.values())) == len(numbers)
        before = {
            mark: {name for name, one in held.items() if one.weight} for mark, held in state.services.items()
        }
        for step in diff.plan_commands(state.seen(), wanted, numbers, "place"):
            state.do(step, busy)
            for vip, backends in wanted.items():
                for mark in diff.marks_of(vip, numbers[vip]):
                    both = before.get(mark, set()) & set(backends)
                    serving = {name for name, one in state.services.get(mark, {}).items() if one.weight}
                    assert both <= serving, "who stays serves all the time"
                    assert serving or not (before.get(mark) and backends), "never is there nobody"
        assert diff.active_backends(state.seen(), numbers) == {
            vip: Counter(one) for vip, one in wanted.items()
        }
        assert not list(diff.plan_commands(state.seen(), wanted, numbers, "place")), "nothing is left to do"
        live = [mark for vip, one in numbers.items() for mark in diff.marks_of(vip, one)]
        for step in diff.remove_drained(state.seen(), live):
            state.do(step)
        assert diff.active_backends(state.seen(), numbers) == {
            vip: Counter(one) for vip, one in wanted.items()
        }
        if not busy:
            assert set(state.services) == set(live), "what is idle does not stay"
            assert all(item.weight for held in state.services.values() for item in held.values())


def test_connections_drain_and_udp_moves_immediately() -> None:
    connections, datagrams = diff.marks_of(VIPS[0], 1)
    busy = {mark: Service({"10.50.0.11": RealServer(1, 3)}) for mark in (connections, datagrams)}
    assert list(diff.plan_commands(busy, {VIPS[0]: ()}, {VIPS[0]: 1}, "")) == [
        Command(CommandType.SET_SERVER, connections, "10.50.0.11", 0),
        Command(CommandType.REMOVE_SERVER, datagrams, "10.50.0.11"),
    ]
    draining = {connections: Service({"10.50.0.11": RealServer(0, 1), "10.50.0.12": RealServer(0, 0)})}
    assert list(diff.remove_drained(draining, ())) == [
        Command(CommandType.REMOVE_SERVER, connections, "10.50.0.12")
    ]
    assert diff.assign_numbers((VIPS[1],), {}, draining) == {VIPS[1]: 2}, "its number is not given to another"


@pytest.mark.parametrize("bad", ["10.0.0.1; x", "", "web", "fd50::1"])
def test_invalid_or_mixed_family_backends_are_rejected(bad: str) -> None:
    with pytest.raises(NetworkError, match=r"not a valid IP address|other IP version"):
        diff.backends_of(SandboxTable(services=(VirtualService("10.50.0.2", (bad,)),)))


# ---------------------------------------------------------------- routing


def test_routing_with_ipv6_disabled() -> None:
    """The Engine disables IPv6 in containers without an IPv6 network. The kernel then rejects IPv6 routes."""

    def switch(value: str) -> None:
        ip_config.write_sysctl("ipv6/conf/all/disable_ipv6", value)

    def work() -> None:
        switch("1")
        kernel.add_routing()
        assert kernel.has_routing()
        switch("0")
        assert not kernel.has_routing(), "a network with version 6 came: that is drift"
        kernel.add_routing()
        assert kernel.has_routing()
        switch("1")
        assert kernel.has_routing()
        kernel.clear_routing()
        assert not kernel.has_routing()
        switch("0")
        kernel.add_routing()
        kernel.clear_routing()
        assert not kernel.has_routing()

    run_in_new_netns(work)


# ---------------------------------------------------------------- nftables marking


@pytest.fixture
def lab() -> Iterator[Lab]:
    made = Lab()
    try:
        made.bridge("br0")
        made.client = made.space("client")
        made.plug(made.client, "eth0", "br0", "10.50.0.21/24", "fd50::21/64")
        made.other = made.space("other")
        made.plug(made.other, "eth0", "br0", "10.50.0.11/24", "10.50.0.2/24", "fd50::2/64")
        made.server.listen(made.other, "other", 80)
        yield made
    finally:
        made.close()


def table(*backends: str, vip: str = VIPS[0]) -> SandboxTable:
    return SandboxTable(services=(VirtualService(vip, backends),))


def write(space: str, wanted: SandboxTable, numbers: dict[str, int]) -> str:
    def work() -> str:
        marks = NftMarker()
        marks.write(space, wanted, numbers, marks.read(space))
        assert NftMarker().read(space).numbers == numbers
        return NftMarker().read(space).label

    return run_in_netns(space, work)


COUNTING = """table inet count {
 chain out { type filter hook output priority 10;
  meta mark 0x54000001 meta l4proto tcp counter
  meta mark 0x54800001 meta l4proto udp counter
  meta mark 0x54400002 meta l4proto tcp counter
  meta mark 0x54c00002 meta l4proto udp counter
 }
}
"""


def test_only_packets_to_a_vip_are_marked(lab: Lab) -> None:
    wanted = SandboxTable(services=(*table("10.50.0.11").services, *table("fd50::11", vip=VIPS[2]).services))
    print_of = write(lab.client, wanted, {VIPS[0]: 1, VIPS[2]: 2})
    assert print_of == NftMarker().label(wanted)
    run_in_netns(lab.client, libnftables.run, COUNTING)
    for address in ("10.50.0.2", "fd50::2", "10.50.0.11"):
        with udp_socket(lab.client, address, 80) as made:
            made.send(b"x")
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with run_in_netns(lab.client, socket.socket, family, socket.SOCK_STREAM) as made:
            made.setblocking(False)
            made.connect_ex((address, 80))
    shown = run_in_netns(lab.client, libnftables.run, "list table inet count\n")
    assert all(int(count) >= 1 for count in re.findall(r"packets (\d+)", shown)), shown
    assert len(re.findall(r"packets", shown)) == 4
    assert call(lab.client, "10.50.0.11", 80)[0] == "other"


def test_vip_without_backends_refuses_connections_and_answers_ping(lab: Lab) -> None:
    wanted = SandboxTable(services=(*table().services, *table(vip=VIPS[2]).services))
    write(lab.client, wanted, {VIPS[0]: 1 | NO_BACKENDS, VIPS[2]: 2 | NO_BACKENDS})
    for vip in (VIPS[0], VIPS[2]):
        with without_syn_retransmits(lab.client), pytest.raises(ConnectionRefusedError):
            call(lab.client, vip, 80)
        with udp_socket(lab.client, vip, 80) as made:
            with pytest.raises((ConnectionRefusedError, PermissionError)):
                made.send(b"x")
            with pytest.raises(ConnectionRefusedError):
                made.recv(100)
    write(lab.client, table("10.50.0.11", vip="10.50.0.3"), {"10.50.0.3": 1})
    ping = ["busybox", "ping", "-c1", "-W3", "10.50.0.3"]
    done = run_in_netns(lab.client, lambda: subprocess.run(ping, capture_output=True, text=True, check=False))
    assert "1 packets received" in done.stdout


def test_vip_updates_and_drift_detection(lab: Lab) -> None:
    first = write(lab.client, table("10.50.0.11"), {VIPS[0]: 1})
    both = SandboxTable(services=(*table("10.50.0.11").services, *table("fd50::11", vip=VIPS[2]).services))
    assert write(lab.client, both, {VIPS[0]: 1, VIPS[2]: 2}) != first
    assert write(lab.client, table("10.50.0.11"), {VIPS[0]: 1}) == first
    for damage in ("flush chain inet swarmpy marking", "flush map inet swarmpy vip4",
                   "add rule inet swarmpy m4.1.10.50.0.2 drop", "delete table inet swarmpy"):  # fmt: skip
        run_in_netns(lab.client, libnftables.run, damage + "\n")
        assert run_in_netns(lab.client, lambda: NftMarker().read(lab.client).label) == ""
        assert write(lab.client, table("10.50.0.11"), {VIPS[0]: 1}) == first
    run_in_netns(lab.client, lambda: NftMarker().clear(lab.client))
    assert run_in_netns(lab.client, libnftables.run, "list ruleset\n") == ""


def test_return_path_coexists_with_marks(lab: Lab) -> None:
    wanted = SandboxTable(
        table("10.50.0.11").services, "10.50.0.21", (Return(1, "02:00:00:00:00:01", "10.50.0.6"),)
    )
    assert write(lab.client, wanted, {VIPS[0]: 1}) == NftMarker().label(wanted)
    shown = run_in_netns(lab.client, libnftables.run, "list ruleset\n")
    assert "02:00:00:00:00:01" in shown
    assert "back_route" in shown
    write(lab.client, table("10.50.0.11"), {VIPS[0]: 1})
    assert "back_route" not in run_in_netns(lab.client, libnftables.run, "list ruleset\n")


async def test_one_balancer_takes_over_from_the_other(lab: Lab) -> None:
    """The daemon restarts with a different balancer. Open connections survive."""
    balancer, wanted = NftBalancer(), table("10.50.0.11", vip="10.50.0.3")
    print_of = await balancer.apply(lab.client, wanted, None)
    assert call(lab.client, "10.50.0.3", 80)[0] == "other"
    write(lab.client, wanted, {"10.50.0.3": 1})
    assert "dnat" not in run_in_netns(lab.client, libnftables.run, "list ruleset\n")
    for before in (wanted, None):
        write(lab.client, wanted, {"10.50.0.3": 1})
        assert await NftBalancer().observe(lab.client) != print_of
        assert await NftBalancer().apply(lab.client, wanted, before) == print_of
        assert "marking" not in run_in_netns(lab.client, libnftables.run, "list ruleset\n")
        assert call(lab.client, "10.50.0.3", 80)[0] == "other"


# ---------------------------------------------------------------- balancer selection


class Candidate(NftBalancer):
    def __init__(self, name: str, *answers: bool) -> None:
        super().__init__()
        self.name = name
        self.answers = list(answers)

    async def probe(self) -> bool:
        return self.answers.pop(0)


async def test_first_working_balancer_is_kept(lab: Lab, tmp_path: Path) -> None:
    chosen = FallbackBalancer(FileDisk(tmp_path), Candidate("nftables", False), Candidate("ipvs", True))
    assert all(await asyncio.gather(chosen.probe(), chosen.probe()))
    assert chosen.name == "ipvs"
    await chosen.apply(lab.client, table("10.50.0.11"), None)
    assert await chosen.observe(lab.client)
    await chosen.clear(lab.client)
    assert await chosen.observe(lab.client) == ""


async def test_no_working_balancer_is_reported_and_retried(
    caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    chosen = FallbackBalancer(
        FileDisk(tmp_path), Candidate("nftables", False, False, True), Candidate("ipvs", False, False)
    )
    assert not await chosen.probe()
    assert "(tried nftables, ipvs); see the node's log" in caplog.text
    with pytest.raises(NetworkError, match="no load balancer works"):
        await chosen.observe("/run/netns/x")
    assert await chosen.probe()
    assert chosen.name == "nftables"


@pytest.mark.parametrize(
    ("joined_earlier", "starts"),
    [
        (False, [("auto", True, "ipvs"), ("auto", True, "ipvs")]),
        (False, [("auto", False, "nftables"), ("auto", True, "nftables")]),
        (True, [("auto", True, "nftables"), ("auto", True, "nftables")]),
        (True, [("ipvs", True, "ipvs"), ("auto", True, "ipvs"), ("auto", False, "nftables")]),
        (False, [("auto", True, "ipvs"), ("nftables", True, "nftables"), ("auto", True, "nftables")]),
    ],
    ids=["new", "new without IPVS", "upgraded", "switched to IPVS", "switched to nftables"],
)
async def test_a_new_node_takes_ipvs_and_a_member_keeps_its_balancer(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, joined_earlier: bool, starts: list[tuple[str, bool, str]]
) -> None:
    """Each start is the daemon's option, whether the kernel has IPVS, and the expected choice."""
    assert parser().parse_args([]).balancer == "auto"
    if joined_earlier:
        (tmp_path / record.FILE).touch()
    for option, has_ipvs, expected in starts:
        monkeypatch.setitem(BALANCERS, "ipvs", lambda works=has_ipvs: Candidate("ipvs", works))
        balancer = make_balancer(option, FileDisk(tmp_path))
        (tmp_path / record.FILE).touch()  # a node joins before its agent starts
        assert await balancer.probe()
        assert balancer.name == expected


async def test_migration_retries_until_drained_and_after_errors(
    lab: Lab, caplog: pytest.LogCaptureFixture
) -> None:
    found: list[bool | str] = ["timed out", True, True, False]
    looks: list[tuple[str, ...]] = []

    def swept(vips=(), *, graceful: bool = True) -> bool:
        looks.append(tuple(vips))
        said = found.pop(0)
        if isinstance(said, str):
            raise NetworkError(said)
        return said

    made = MigratingBalancer(NftBalancer(), swept)
    wanted = table("10.50.0.11")
    print_of = await made.apply(lab.client, wanted, None)
    assert f"previous load balancer: sandbox={lab.client} error=timed out" in caplog.text
    for _ in range(4):
        assert await made.observe(lab.client) == print_of
    assert await made.apply(lab.client, wanted, wanted) == print_of
    assert looks == [(VIPS[0],), (), (), ()], "and never again"
    await made.clear(lab.client)
    assert await made.observe(lab.client) == ""


def test_cleanup_does_not_load_ipvs(lab: Lab) -> None:
    had = Path("/proc/net/ip_vs").exists()
    assert not run_in_netns(lab.client, drain_ipvs)
    assert Path("/proc/net/ip_vs").exists() == had


async def test_missing_ipvs_is_reported(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, tmp_path
) -> None:
    monkeypatch.setattr(kernel, "_PROC_IP_VS", tmp_path / "none")
    caplog.set_level("INFO")
    assert not await IpvsBalancer().probe()
    assert "the kernel has no IPVS" in caplog.text
    assert "--balancer nftables" in caplog.text


def test_ipvs_marks_differ_from_return_marks() -> None:
    from swarmpy.adapters.nftables import balancer_rules

    assert balancer_rules.MARK & balancer_rules.MARK_MASK != MARK & diff.MASK
