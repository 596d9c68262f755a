"""The standby DNS server: handover in both directions, and failures on either side.

It runs in the test's event loop beside the daemon's servers. The last tests use the real process and kill the
daemon.
"""

import asyncio
import mmap
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import dns.message
import dns.query
import pytest

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns import NetworkDnsServers, StandbySupervisor, handover, stall, supervisor
from swarmpy.adapters.dns.handover import Binding, Reply, Request
from swarmpy.adapters.dns.sockets import ListenSockets, bind_sockets
from swarmpy.adapters.dns.standby import StandbyServer
from swarmpy.agent import journal
from swarmpy.model import codec
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.model.network.tables import NetworkTable, ServiceEntry
from tests.adapters.dns.servers import OWN_NETNS, PORT, address, ask, texts

DAEMON, STANDIN, LATER = "10.0.0.1", "10.0.0.2", "10.0.0.3"


def fixed_resolver(text: str) -> Callable[[DnsQuery], DnsAnswer]:
    """Return a resolver that answers every query with one address."""
    return lambda query: DnsAnswer(addresses=(text,))


class StandbyHarness:
    """The daemons and standby servers of one state directory."""

    def __init__(self, folder: Path) -> None:
        self.path = str(folder / "names.sock")
        self.loop = asyncio.get_running_loop()
        self.running: list[asyncio.Task[None]] = []
        self.known = {"net1", "net2"}
        self.query_address = STANDIN
        self.version = "1"
        self.broken = 0

    def spawn(self, connection: socket.socket) -> None:
        if self.broken:
            self.broken -= 1
            raise OSError("no more processes")
        first = connection.dup()

        def begin() -> None:
            made = StandbyServer(
                self.path, self.version, lambda: (fixed_resolver(self.query_address), self.known)
            )
            self.running.append(self.loop.create_task(made.run(first)))

        self.loop.call_soon_threadsafe(begin)

    def daemon(self, says: str = DAEMON, version: str = "1") -> NetworkDnsServers:
        self.version = version
        return NetworkDnsServers(
            fixed_resolver(says), port=PORT, supervisor=StandbySupervisor(self.path, version, self.spawn)
        )


@pytest.fixture
async def world(tmp_path: Path) -> AsyncIterator[StandbyHarness]:
    made = StandbyHarness(tmp_path)
    yield made
    for task in made.running:
        task.cancel()
    await asyncio.gather(*made.running, return_exceptions=True)


async def settled(names: NetworkDnsServers) -> None:
    """Wait until the standby server has received all sockets."""
    async with asyncio.timeout(10):
        while names._supervisor._connection is None or names._supervisor._restart_task is not None:
            await asyncio.sleep(0.01)
        await names._supervisor._request(Request("list"))


async def query_address(where: str, *, tcp: bool = False) -> str:
    return texts(await ask(where, "web", tcp=tcp))[0]


async def wait_for_address(where: str, text: str) -> None:
    async with asyncio.timeout(10):
        while await query_address(where) != text:
            await asyncio.sleep(0.01)


@asynccontextmanager
async def continuous_queries(where: str) -> AsyncIterator[list[str]]:
    """Query continuously in the background; every query must succeed."""
    heard: list[str] = []
    enough = False

    async def loop() -> None:
        while not enough:
            heard.append(await query_address(where))
            heard.append(await query_address(where, tcp=True))

    task = asyncio.create_task(loop())
    try:
        yield heard
    finally:
        enough = True  # cancellation can get lost: https://github.com/python/cpython/issues/86296
        await task


async def test_standby_answers_without_gap_while_daemon_is_down(world: StandbyHarness) -> None:
    where = address()
    first = world.daemon()
    await first.serve("net1", OWN_NETNS, [where])
    await settled(first)
    async with continuous_queries(where) as heard:
        assert await query_address(where) == DAEMON
        for _ in range(3):
            await first.stop()
            await wait_for_address(where, STANDIN)
            assert await query_address(where, tcp=True) == STANDIN
            second = world.daemon(LATER)
            await second.serve("net1", OWN_NETNS, [where])
            await wait_for_address(where, LATER)
            assert [await query_address(where) for _ in range(20)] == [LATER] * 20, "nobody else reads"
            first = second
        assert len(world.running) == 1, "the same one all the time"
    assert set(heard) == {DAEMON, STANDIN, LATER}
    await first.wipe()
    await asyncio.wait_for(world.running[0], 5)
    with pytest.raises(ConnectionRefusedError):
        await ask(where, "web", tcp=True)


@pytest.mark.parametrize("tcp", [False, True])
async def test_standby_answers_only_while_the_daemon_stalls(world: StandbyHarness, tcp: bool) -> None:
    where, daemon = address(), world.daemon()
    await daemon.serve("net1", OWN_NETNS, [where])
    await settled(daemon)
    zone = daemon._served["net1"].zone
    zone.stop_reading()
    assert await query_address(where, tcp=tcp) == STANDIN
    await asyncio.sleep(stall.TURN + 0.1)
    assert await query_address(where, tcp=tcp) == STANDIN
    zone.open(zone._pairs)
    await asyncio.sleep(stall.TURN + 0.1)
    assert [await query_address(where) for _ in range(50)] == [DAEMON] * 50
    await daemon.wipe()


@pytest.mark.parametrize("turns", range(8))
async def test_tcp_connection_is_served_at_any_point_of_handover(turns: int) -> None:
    """Covers every stage of accepting the connection."""
    where = address()
    pairs = await bind_sockets(OWN_NETNS, [where], PORT)
    servers = [NetworkDnsServers(fixed_resolver(text), port=PORT) for text in (DAEMON, STANDIN)]
    query = dns.message.make_query("web", "A").to_wire()
    try:
        copies = [
            [ListenSockets(pair.address, pair.udp.dup(), pair.tcp.dup()) for pair in pairs] for _ in servers
        ]
        await servers[0].adopt("net1", ((0, 0), (where,)), copies[0])
        with socket.create_connection((where, PORT), 5) as client:
            client.sendall(len(query).to_bytes(2) + query)
            client.setblocking(False)
            for _ in range(turns):
                await asyncio.sleep(0)
            await servers[0].release("net1")
            await servers[1].adopt("net1", ((0, 0), (where,)), copies[1])
            async with asyncio.timeout(5):
                reply = await asyncio.get_running_loop().sock_recv(client, 4096)
        assert texts(dns.message.from_wire(reply[2:]))[0] in (DAEMON, STANDIN)
    finally:
        for pair in pairs:
            pair.close()
        for server in servers:
            await server.stop()


async def test_released_server_leaves_the_next_query_to_its_successor() -> None:
    """uvloop polls its sockets before it runs a new task, so the server must stop reading at once."""
    where = address()
    (pair,) = await bind_sockets(OWN_NETNS, [where], PORT)
    server = NetworkDnsServers(fixed_resolver(STANDIN), port=PORT)
    query = dns.message.make_query("web", "A").to_wire()
    try:
        await server.adopt("net1", ((0, 0), (where,)), [ListenSockets(where, pair.udp.dup(), pair.tcp.dup())])
        await asyncio.sleep(0)
        await server.release("net1")
        with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as client:
            client.sendto(query, (where, PORT))
        await server.stop()
        pair.udp.settimeout(5)
        assert pair.udp.recv(4096) == query
    finally:
        pair.close()
        await server.stop()


async def test_node_that_rejoins_gets_new_standby(
    world: StandbyHarness, caplog: pytest.LogCaptureFixture
) -> None:
    where = address()
    names = world.daemon()
    for number in range(3):
        await names.serve("net1", OWN_NETNS, [where])
        await settled(names)
        assert len(world.running) == number + 1
        await names.wipe()
        await asyncio.wait_for(world.running[number], 5)
    assert not [record for record in caplog.records if record.levelname == "WARNING"], "it is meant to go"


async def test_restarted_daemon_takes_networks_one_at_a_time(world: StandbyHarness) -> None:
    one, two = address(), address()
    first = world.daemon()
    await first.serve("net1", OWN_NETNS, [one])
    await first.serve("net2", OWN_NETNS, [two])
    await settled(first)
    await first.stop()
    second = world.daemon(LATER)
    await second.serve("net2", OWN_NETNS, [two])
    await wait_for_address(one, STANDIN)
    assert await query_address(two) == LATER
    await second.withdraw("net1")  # which it never served
    with pytest.raises(ConnectionRefusedError):
        await ask(one, "web", tcp=True)
    await second.withdraw("net2")
    with pytest.raises(ConnectionRefusedError):
        await ask(two, "web", tcp=True)
    await second.stop()
    await asyncio.wait_for(world.running[0], 10)  # it holds nothing, so it exits


async def test_moved_network_is_rebound(world: StandbyHarness) -> None:
    one, two = address(), address()
    first = world.daemon()
    await first.serve("net1", OWN_NETNS, [one])
    await settled(first)
    await first.stop()
    await wait_for_address(one, STANDIN)
    second = world.daemon(LATER)
    await second.serve("net1", OWN_NETNS, [one, two])
    assert [await query_address(one), await query_address(two)] == [LATER] * 2
    await second.wipe()


async def test_queries_for_unknown_network_wait_for_daemon(world: StandbyHarness) -> None:
    where = address()
    first = world.daemon()
    await first.serve("net3", OWN_NETNS, [where])
    await settled(first)
    await first.stop()
    waiting = [asyncio.create_task(query_address(where, tcp=tcp)) for tcp in (False, True)]
    done, _ = await asyncio.wait(waiting, timeout=0.3)
    assert not done
    second = world.daemon(LATER)
    await second.serve("net3", OWN_NETNS, [where])
    assert await asyncio.wait_for(asyncio.gather(*waiting), 5) == [LATER] * 2
    await second.wipe()


async def test_standby_of_other_version_is_replaced_without_gap(world: StandbyHarness) -> None:
    one, two = address(), address()
    first = world.daemon()
    await first.serve("net1", OWN_NETNS, [one])
    await first.serve("net2", OWN_NETNS, [two])
    await settled(first)
    async with continuous_queries(one), continuous_queries(two):
        await first.stop()
        await wait_for_address(one, STANDIN)
        world.query_address = "10.0.0.9"
        second = world.daemon(LATER, version="2")
        await second.serve("net1", OWN_NETNS, [one])
        await wait_for_address(one, LATER)
        await wait_for_address(two, "10.0.0.9")
        await asyncio.wait_for(world.running[0], 5)
        await second.serve("net2", OWN_NETNS, [two])
        await wait_for_address(two, LATER)
        await second.stop()
        await wait_for_address(one, "10.0.0.9")
    await world.daemon(version="2").wipe()
    await asyncio.wait_for(world.running[1], 5)


async def test_standby_that_runs_a_replaced_library_is_replaced(
    world: StandbyHarness, tmp_path: Path
) -> None:
    where = address()
    first = world.daemon()
    await first.serve("net1", OWN_NETNS, [where])
    await settled(first)
    await first.stop()
    library = tmp_path / "library.so"
    library.write_bytes(b"code")
    # The harness runs the standby server in this process.
    with (
        library.open() as file,
        mmap.mmap(file.fileno(), 0, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_EXEC),
    ):
        library.unlink()
        second = world.daemon(LATER)
        await second.serve("net1", OWN_NETNS, [where])
    assert len(world.running) == 2
    await world.running[0]
    await second.wipe()


async def test_standby_is_restarted_after_exit_or_failed_start(
    world: StandbyHarness, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(supervisor, "RESTART_DELAY", 0.05)
    where = address()
    world.broken = 2
    names = world.daemon()
    await names.serve("net1", OWN_NETNS, [where])
    assert await query_address(where) == DAEMON, "names do not wait for it"
    await settled(names)
    assert "no more processes" in caplog.text
    world.running[0].cancel()
    async with asyncio.timeout(10):
        while len(world.running) < 2:
            await asyncio.sleep(0.01)
    await settled(names)
    await names.stop()
    await wait_for_address(where, STANDIN)
    await world.daemon().wipe()


async def test_invalid_requests_change_nothing(world: StandbyHarness) -> None:
    where = address()
    names = world.daemon()
    await names.serve("net1", OWN_NETNS, [where])
    await settled(names)
    await names.stop()
    await wait_for_address(where, STANDIN)

    def nonsense() -> None:
        for message in (b"x", b"\xc1", codec.encode(Reply()), codec.encode(Request("take")), b"y" * 1000):
            with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as made:
                made.settimeout(5)
                made.connect(world.path)
                made.send(message)
                made.recv(1000)
        held = Binding("net1", (1, 2), ("10.0.0.1",))
        with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as made:
            made.settimeout(5)
            made.connect(world.path)
            handover.send(made, Request("hold", held))  # without the sockets
            made.recv(1000)

    await asyncio.to_thread(nonsense)
    await wait_for_address(where, STANDIN)
    await world.daemon().wipe()


async def test_standby_exits_when_socket_path_is_replaced(
    world: StandbyHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmpy.adapters.dns.standby.PATH_CHECK_INTERVAL", 0.05)
    where = address()
    names = world.daemon()
    await names.serve("net1", OWN_NETNS, [where])
    await settled(names)
    await names.stop()
    await wait_for_address(where, STANDIN)
    os.unlink(world.path)
    await asyncio.wait_for(world.running[0], 5)
    with pytest.raises(ConnectionRefusedError):
        await ask(where, "web", tcp=True)


# ---------------------------------------------------------------- processes

SERVING = """
import asyncio, sys
from pathlib import Path
from swarmpy import dns_standby
from swarmpy.adapters.dns import NetworkDnsServers, StandbySupervisor
from swarmpy.model.network.dataplane import DnsAnswer

folder, port, where, text, version = sys.argv[1:]

async def main():
    path = str(Path(folder) / dns_standby.SOCKET)
    supervisor = StandbySupervisor(path, version, dns_standby.make_spawner(Path(folder)))
    names = NetworkDnsServers(lambda query: DnsAnswer(addresses=(text,)), port=int(port), supervisor=supervisor)
    await names.serve("net1", "/proc/self/ns/net", [where])
    while supervisor._connection is None or supervisor._restart_task is not None:
        await asyncio.sleep(0.01)
    print("ready", flush=True)
    await asyncio.to_thread(sys.stdin.read)
    await names.wipe()

asyncio.run(main())
"""


def serving(directory: Path, where: str, text: str, version: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-c", SERVING, str(directory), str(PORT), where, text, version]
    made = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    assert made.stdout.readline() == "ready\n"
    return made


def ended(process: subprocess.Popen[str]) -> None:
    process.stdin.close()
    process.wait(10)
    process.stdout.close()


def answer(where: str) -> str:
    reply = dns.query.udp(dns.message.make_query("web", "A"), where, 5, PORT)
    return str(reply.answer[0][0])


def standby_pids(directory: Path) -> list[int]:
    """Return the PIDs of the running standby servers."""
    found = []
    for entry in Path("/proc").iterdir():
        with suppress(OSError):
            words = (entry / "cmdline").read_bytes().split(b"\0") if entry.name.isdigit() else []
            if b"swarmpy.standin" in words and str(directory).encode() in words:
                found.append(int(entry.name))
    return found


def wait_for_standby_count(count: int, directory: Path) -> bool:
    until = time.monotonic() + 10
    while len(standby_pids(directory)) != count and time.monotonic() < until:
        time.sleep(0.02)
    return len(standby_pids(directory)) == count


def test_standby_answers_after_daemon_is_killed(tmp_path: Path) -> None:
    """It answers from the agent's persisted tables, without delay, across repeated kills."""
    web = ServiceEntry(id="s", name="web", vips=(STANDIN,))
    table = NetworkTable(id="net1", name="net", vni=1, mtu=1450, subnets=(), gateways=(), services=(web,))
    disk = FileDisk(tmp_path)
    journal.save_networks(disk, journal.SavedNetworks(tables={"net1": table}))
    disk.close()
    where = address()
    try:
        for _ in range(2):
            daemon = serving(tmp_path, where, DAEMON, "0")
            assert answer(where) == DAEMON
            daemon.kill()
            daemon.wait()
            daemon.stdin.close()
            daemon.stdout.close()
            assert answer(where) in (STANDIN, DAEMON), "one query, without a retry"
            assert answer(where) == STANDIN
        assert wait_for_standby_count(1, tmp_path)
        ended(serving(tmp_path, where, DAEMON, "0"))
        assert wait_for_standby_count(0, tmp_path)
    finally:
        for pid in standby_pids(tmp_path):
            os.kill(pid, signal.SIGKILL)


def test_hung_standby_is_killed_to_free_sockets(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    where = address()
    try:
        daemon = serving(tmp_path, where, DAEMON, "0")
        (stuck,) = standby_pids(tmp_path)
        os.kill(stuck, signal.SIGSTOP)
        daemon.kill()
        daemon.wait()
        daemon.stdin.close()
        daemon.stdout.close()
        ended(serving(tmp_path, where, DAEMON, "0"))
        assert wait_for_standby_count(0, tmp_path)
    finally:
        for pid in standby_pids(tmp_path):
            os.kill(pid, signal.SIGKILL)
