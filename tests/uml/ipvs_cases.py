"""IPVS-specific tests beyond the load balancer contract. Run inside User-mode Linux by test_ipvs.py."""

import asyncio
import random
import socket
import subprocess
import time
from collections import Counter
from pathlib import Path

import pytest

from swarmpy.adapters.balancer_fallback import MigratingBalancer
from swarmpy.adapters.ipvs import IpvsBalancer, diff, drain_ipvs, kernel
from swarmpy.adapters.ipvs.diff import MARK, Command, CommandType
from swarmpy.adapters.ipvs.fwmark_iptables import IptablesMarker
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.adapters.nftables.balancer_rules import IPVS_MARK_CHAIN, TABLE
from swarmpy.ports import NetworkError, Return, SandboxTable, VirtualService
from tests.contracts.balancer_lab import BACKENDS, VIP, answers, balancer, ipvs_rules, lab, large_table, table  # noqa: F401  fixtures
from tests.contracts.netlab import Lab, call, connect, dial, exchange, udp_socket, without_syn_retransmits


def services(space: str) -> dict[int, diff.Service]:
    return run_in_netns(space, kernel.list_services)


def connections(space: str) -> diff.Service:
    """Return the TCP service of the only VIP that has active or draining servers."""
    (found,) = (one for mark, one in services(space).items() if not mark & 0x800000)
    return found


async def until_drained(space: str) -> None:
    """Wait until no draining server has a connection. Closed connections are tracked for 10 s."""
    async with asyncio.timeout(30):
        while any(
            server.connections and not server.weight
            for service in services(space).values()
            for server in service.servers.values()
        ):
            await asyncio.sleep(0.25)


async def test_removed_server_drains_until_connections_close(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    first, second = table(*BACKENDS[:2]), table(BACKENDS[1])
    await balancer.apply(lab.client, first, None)
    opened = [connect(lab.client, VIP, 80) for _ in range(2)]
    held = {who: made for made, who, _ in opened}
    assert set(held) == set(BACKENDS[:2])
    print_of = await balancer.apply(lab.client, second, first)
    for _ in range(3):
        assert await balancer.observe(lab.client) == print_of, "what drains is no drift"
        assert connections(lab.client).servers[BACKENDS[0]].weight == 0
        assert exchange(held[BACKENDS[0]]) == BACKENDS[0]
    # Re-add it while it drains: the existing connection survives and new ones work.
    await balancer.apply(lab.client, first, second)
    assert exchange(held[BACKENDS[0]]) == BACKENDS[0]
    assert set(answers(lab.client, VIP, count=4)) == set(BACKENDS[:2])
    await balancer.apply(lab.client, second, first)
    for made in held.values():
        made.close()
    assert await balancer.observe(lab.client) == print_of
    await until_drained(lab.client)
    assert await balancer.observe(lab.client) == print_of
    assert BACKENDS[0] not in connections(lab.client).servers
    # A whole service drains the same way, and is removed at once if it has no connections.
    await balancer.apply(lab.client, SandboxTable(), second)
    await until_drained(lab.client)
    assert await balancer.observe(lab.client)
    assert not services(lab.client)


async def test_idle_connections_are_kept_for_days(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    await balancer.apply(lab.client, table(*BACKENDS), None)
    made, _, _ = connect(lab.client, VIP, 80)
    shown = run_in_netns(lab.client, Path("/proc/thread-self/net/ip_vs_conn").read_text)
    left = {line.split()[7]: int(line.split()[8]) for line in shown.splitlines()[1:]}
    assert left["ESTABLISHED"] > 4 * 24 * 3600
    made.close()


async def test_reused_source_port_gets_active_server(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
) -> None:
    """With conn_reuse_mode 0, the connection would go to the draining server."""
    await balancer.apply(lab.client, table(BACKENDS[0]), None)
    source = ("10.50.0.21", 45678)
    assert call(lab.client, VIP, 80, source=source)[0] == BACKENDS[0]
    await balancer.apply(lab.client, table(BACKENDS[1]), table(BACKENDS[0]))
    with without_syn_retransmits(lab.client):
        assert call(lab.client, VIP, 80, source=source)[0] == BACKENDS[1]


async def test_pending_connection_to_dead_server_is_rescheduled(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    dead = table("10.50.0.99")
    run_in_netns(lab.client, ip, "neigh", "add", "10.50.0.99", "lladdr", "02:00:00:00:00:99", "dev", "eth0")
    await balancer.apply(lab.client, dead, None)
    waiting = asyncio.create_task(asyncio.to_thread(connect, lab.client, VIP, 80, timeout=20))
    until = time.monotonic() + 10
    while not connections(lab.client).servers["10.50.0.99"].connections:
        assert time.monotonic() < until
        await asyncio.sleep(0.01)
    await balancer.apply(lab.client, table(BACKENDS[2]), dead)
    made, who, _ = await waiting
    made.close()
    assert who == BACKENDS[2]


def ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True)


def tables(*words: str) -> None:
    subprocess.run(["iptables-legacy", *words], check=True, capture_output=True)


def nft(command: str) -> None:
    subprocess.run(["nft", command], check=True, capture_output=True)


def execute(*what: Command) -> None:
    kernel.execute(what)


def toggle_ipv6() -> None:
    """Toggle IPv6, as the Engine may do while it creates a container."""
    for value in ("1", "0"):
        ip_config.write_sysctl("ipv6/conf/lo/disable_ipv6", value)


TCP, UDP = diff.marks_of(VIP, 1)
DAMAGE = {
    "a service removed": lambda: execute(Command(CommandType.REMOVE_SERVICE, TCP)),
    "the service of datagrams removed": lambda: execute(Command(CommandType.REMOVE_SERVICE, UDP)),
    "a server removed": lambda: execute(Command(CommandType.REMOVE_SERVER, TCP, BACKENDS[0])),
    "a server drained": lambda: execute(Command(CommandType.SET_SERVER, TCP, BACKENDS[0], 0)),
    "a server preferred": lambda: execute(Command(CommandType.SET_SERVER, UDP, BACKENDS[0], 7)),
    "a server added": lambda: execute(Command(CommandType.ADD_SERVER, UDP, "10.50.0.77", 1)),
    "a setting": lambda: ip_config.write_sysctl("ipv4/vs/expire_nodest_conn", "0"),
    "the way": lambda: ip("rule", "del", "priority", "20001"),
    "the way of version 6": lambda: ip("-6", "rule", "del", "priority", "20001"),
    "where it goes": lambda: ip("route", "flush", "table", str(MARK)),
    "where it goes by version 6": lambda: ip("-6", "route", "flush", "table", str(MARK)),
    "version 6 switched off and on": toggle_ipv6,
}
IPT_DAMAGE = {
    "rules flushed": lambda: tables("-t", "mangle", "-F"),
    "the chain emptied": lambda: tables("-t", "mangle", "-F", "SWARMPY"),
    "the jump": lambda: tables("-t", "filter", "-D", "OUTPUT", "-j", "SWARMPY"),
    "the jump twice": lambda: tables("-t", "mangle", "-A", "OUTPUT", "-j", "SWARMPY"),
    "a rule": lambda: tables("-t", "mangle", "-D", "SWARMPY", "2"),
}
NFT_DAMAGE = {
    "rules flushed": lambda: nft(f"flush table {TABLE}"),
    "everything flushed": lambda: nft("flush ruleset"),
    "the chain emptied": lambda: nft(f"flush chain {TABLE} {IPVS_MARK_CHAIN}"),
    "the map emptied": lambda: nft(f"flush map {TABLE} vip4"),
    "an element": lambda: nft(f"delete element {TABLE} vip4 {{ {VIP} }}"),
    "a rule added": lambda: nft(f"insert rule {TABLE} {IPVS_MARK_CHAIN} accept"),
}


def by_nftables() -> bool:
    """Return whether this kernel supports marking with nftables, which the load balancer prefers."""
    try:
        run_in_new_netns(NftMarker().probe)
    except NetworkError:
        return False
    return True


async def test_drift_is_detected_and_repaired(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    wanted = table(*BACKENDS)
    print_of = await balancer.apply(lab.client, wanted, None)
    run_in_netns(lab.client, tables, "-t", "mangle", "-A", "INPUT", "-j", "ACCEPT")
    assert await balancer.observe(lab.client) == print_of, "others' own rules do not matter"
    for what, damage in (DAMAGE | (NFT_DAMAGE if by_nftables() else IPT_DAMAGE)).items():
        assert await balancer.observe(lab.client) == print_of  # fills the cache, which must not hide it
        run_in_netns(lab.client, damage)
        assert await balancer.observe(lab.client) != print_of, what
        assert await balancer.apply(lab.client, wanted, wanted) == print_of, what
    assert await balancer.observe(lab.client) == print_of
    assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS, 2)
    run_in_netns(lab.client, tables, "-t", "mangle", "-F", "INPUT")


async def test_an_update_does_not_hide_the_drift_of_another_service(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    first = table(*BACKENDS)
    second = SandboxTable(services=first.services + table(BACKENDS[0], vip="10.50.0.98").services)
    await balancer.apply(lab.client, first, None)
    run_in_netns(lab.client, DAMAGE["a server removed"])
    print_of = await balancer.apply(lab.client, second, first)
    assert await balancer.observe(lab.client) != print_of
    assert await balancer.apply(lab.client, second, None) == print_of == await balancer.observe(lab.client)


async def test_any_sequence_of_updates_leaves_the_last_table(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    """Also if the caller is wrong about the table before."""
    chance, backends, history = random.Random(1), {}, [None]
    for _ in range(60):
        vip = f"10.50.1.{chance.randrange(1, 6)}"
        backends[vip] = tuple(sorted(chance.sample(BACKENDS, chance.randrange(4))))
        if chance.random() < 0.25:
            del backends[vip]
        wanted = SandboxTable(services=tuple(VirtualService(*item) for item in sorted(backends.items())))
        before = chance.choice(history) if chance.random() < 0.2 else history[-1]
        assert await balancer.apply(lab.client, wanted, before) == await balancer.observe(lab.client)
        history.append(wanted)


async def test_interrupted_apply_is_completed(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Simulate a crash after each step."""
    first, second = table(*BACKENDS[:2]), table(*BACKENDS[1:])
    whole = kernel.execute
    for cut in range(4):
        await balancer.apply(lab.client, first, None)
        left = [cut]

        def short(todo, left=left) -> int:
            todo = list(todo)
            for item in todo:
                if not left[0]:
                    raise NetworkError("cut short")
                left[0] -= 1
                whole([item])
            return len(todo)

        monkeypatch.setattr(kernel, "execute", short)
        with pytest.raises(NetworkError, match="cut short"):
            await balancer.apply(lab.client, second, first)
        monkeypatch.setattr(kernel, "execute", whole)
        assert set(answers(lab.client, VIP, count=4)) <= set(BACKENDS)
        print_of = await IpvsBalancer().apply(lab.client, second, first)
        assert await IpvsBalancer().observe(lab.client) == print_of
        assert answers(lab.client, VIP, count=4) == dict.fromkeys(BACKENDS[1:], 2)


async def test_one_change_among_1000_services(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    told: list[Command] = []
    whole = kernel.execute

    def counted(todo) -> int:
        todo = list(todo)
        told.extend(todo)
        return whole(todo)

    monkeypatch.setattr(kernel, "execute", counted)
    # With services in other namespaces, /proc/net/ip_vs omits ours.
    others = SandboxTable(services=large_table().services[:200])
    await balancer.apply(lab.backends[BACKENDS[1]], others, None)
    told.clear()
    started = time.monotonic()
    await balancer.apply(lab.client, large_table(), None)
    print(f"1,000 services of 10: {time.monotonic() - started:.2f} s")
    assert len(told) == 2 * 1000 * 11
    told.clear()
    read: list[int] = []
    list_servers = kernel._list_servers
    monkeypatch.setattr(kernel, "_list_servers", lambda nl, mark: read.append(mark) or list_servers(nl, mark))
    started = time.monotonic()
    print_of = await balancer.apply(lab.client, large_table(changed=500), large_table())
    assert len(read) == 2, "only the changed service is read"
    print(f"one of them changed: {time.monotonic() - started:.2f} s")
    assert Counter(item.kind for item in told) == {
        # Ten addresses shift by one, so nine stay.
        CommandType.ADD_SERVER: 2, CommandType.SET_SERVER: 1, CommandType.REMOVE_SERVER: 1,
    }  # fmt: skip
    started = time.monotonic()
    assert await balancer.observe(lab.client) == print_of
    print(f"looked at: {time.monotonic() - started:.2f} s")
    assert len(services(lab.client)) == 2000


async def test_return_routes_need_nftables_but_services_do_not(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    wanted = SandboxTable(
        table(*BACKENDS).services, "10.50.0.21", (Return(1, "02:00:00:00:00:01", "10.50.0.6"),)
    )
    without = IpvsBalancer((IptablesMarker,))
    with pytest.raises(NetworkError, match="containers on the ingress network require nftables"):
        await without.apply(lab.client, wanted, None)
    assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS, 2)
    await without.clear(lab.client)


async def test_namespace_with_ipv6_disabled(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    """The Engine disables IPv6 in containers whose networks do not use it."""
    wanted = table(*BACKENDS)
    space = lab.space("four")
    lab.plug(space, "eth0", "br0", "10.50.0.31/24")
    run_in_netns(space, ip_config.write_sysctl, "ipv6/conf/all/disable_ipv6", "1")
    print_of = await balancer.apply(space, wanted, None)
    assert await balancer.observe(space) == print_of
    assert answers(space, VIP) == dict.fromkeys(BACKENDS, 2)
    run_in_netns(space, ip_config.write_sysctl, "ipv6/conf/all/disable_ipv6", "0")
    assert await balancer.observe(space) != print_of
    assert await balancer.apply(space, wanted, wanted) == print_of == await balancer.observe(space)
    await balancer.clear(space)


async def test_unsupported_protocol_stays_in_namespace(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    """A protocol that IPVS does not support is handled by the client's own kernel."""
    await balancer.apply(lab.client, table(BACKENDS[0]), None)
    with run_in_netns(
        lab.backends[BACKENDS[0]], socket.socket, socket.AF_INET, socket.SOCK_RAW, 253
    ) as heard:
        heard.setblocking(False)
        with run_in_netns(lab.client, socket.socket, socket.AF_INET, socket.SOCK_RAW, 253) as sender:
            sender.sendto(b"x", (VIP, 0))
        made, _, _ = run_in_netns(lab.client, dial, VIP, 80)  # took the same path after the raw packet
        made.close()
        with pytest.raises(BlockingIOError):
            heard.recv(100)


class NoopBalancer:
    """A no-op load balancer, for kernels without nftables."""

    name = "other"

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        return "applied"

    async def observe(self, sandbox: str) -> str:
        return "applied"

    async def clear(self, sandbox: str) -> None:
        pass


async def test_migration_keeps_open_connections(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
) -> None:
    wanted, nftables = table(*BACKENDS), by_nftables()
    await balancer.apply(lab.client, wanted, None)
    opened = [connect(lab.client, VIP, 80) for _ in range(2)]
    sender = udp_socket(lab.client, VIP, 80)
    sender.send(b"x")
    assert sender.recv(100).split()[0].decode() in BACKENDS
    after = MigratingBalancer(NftBalancer() if nftables else NoopBalancer(), drain_ipvs)
    print_of = await after.apply(lab.client, wanted, None)
    assert not run_in_netns(lab.client, kernel.has_any_routing)
    assert [mark for mark in services(lab.client) if mark & 0x800000] == []
    assert not any(server.weight for server in connections(lab.client).servers.values())
    assert nftables or not run_in_netns(lab.client, IptablesMarker().read, lab.client).numbers
    for _ in range(3):
        for made, who, _ in opened:
            assert exchange(made) == who
    if nftables:
        assert answers(lab.client, VIP) == dict.fromkeys(BACKENDS, 2)
        sender.send(b"x")
        assert sender.recv(100).split()[0].decode() in BACKENDS
    sender.close()
    for made, _, _ in opened:
        made.close()
    assert await after.observe(lab.client) == print_of
    await until_drained(lab.client)
    assert await after.observe(lab.client) == print_of
    assert not services(lab.client)
    assert nftables or "swarmpy" not in run_in_netns(lab.client, ipvs_rules).lower()


async def test_clear_after_migration_removes_ipvs_state(balancer: IpvsBalancer, lab: Lab) -> None:  # noqa: F811
    await balancer.apply(lab.client, table(*BACKENDS), None)
    made, _, _ = connect(lab.client, VIP, 80)
    after = MigratingBalancer(NftBalancer() if by_nftables() else NoopBalancer(), drain_ipvs)
    await after.apply(lab.client, table(*BACKENDS), None)
    assert services(lab.client)
    await after.clear(lab.client)
    made.close()
    assert not services(lab.client)
    assert not run_in_netns(lab.client, kernel.has_any_routing)
    await after.clear("/run/netns/none-that-there-is")


async def test_interrupted_cleanup_is_retried(
    balancer: IpvsBalancer,  # noqa: F811
    lab: Lab,  # noqa: F811
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    await balancer.apply(lab.client, table(*BACKENDS), None)
    after = MigratingBalancer(NoopBalancer(), drain_ipvs)

    def refused() -> None:
        raise NetworkError("cut short")

    with monkeypatch.context() as patched:
        patched.setattr(kernel, "clear_routing", refused)
        assert await after.apply(lab.client, table(*BACKENDS), None), "it is served all the same"
        assert run_in_netns(lab.client, kernel.has_any_routing)
    await after.observe(lab.client)
    assert not services(lab.client)
    assert not run_in_netns(lab.client, kernel.has_any_routing)
