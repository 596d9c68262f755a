"""Contract tests for ports.Sockets, with real processes in namespaces and with simulated containers."""

import asyncio
import math
import os
import resource
import socket
import subprocess
import sys
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest

from swarmpy.adapters.linux import host_usage, sockets
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.ports import Sockets
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.sockets import SimSockets
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.sim.runtime.trace import Trace

PROGRAM = """
import socket, subprocess, sys
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
kept = []
print("ready", flush=True)
for line in sys.stdin:
    what, address, port = line.split()
    if what == "unix":
        kept.append(socket.create_server(address.replace("@", chr(0)), family=socket.AF_UNIX))
        print("done", flush=True)
        continue
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    made = socket.socket(family, socket.SOCK_DGRAM if what == "udp" else socket.SOCK_STREAM)
    kept.append(made)
    if what == "fill":
        for _ in range(300):
            kept.append(socket.create_connection((address, int(port))))
            kept.append(kept[0].accept()[0])
    elif family == socket.AF_INET6:
        made.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
    if what != "fill":
        made.bind((address, int(port)))
    if what == "listen":
        made.listen(500)
    print("done", flush=True)
"""
"""A stand-in for a container's process. It executes one command per input line."""

PORTS = frozenset({80, 81})


class Program:
    """A real process in its own network namespace, or in that of the process that it `joins`."""

    def __init__(self, joins: int = 0) -> None:
        prefix = (
            ["nsenter", "--net", f"--target={joins}", "unshare", "--mount"] if joins else ["unshare", "--net"]
        )
        command = [*prefix, sys.executable, "-c", PROGRAM]
        pipe = subprocess.PIPE
        self._process = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True)
        assert self._process.stdout is not None
        assert self._process.stdout.readline() == "ready\n"
        self.pid = self._process.pid

    def does(self, what: str) -> None:
        assert self._process.stdin is not None
        assert self._process.stdout is not None
        self._process.stdin.write(f"{what}\n")
        self._process.stdin.flush()
        assert self._process.stdout.readline() == "done\n"

    def opens(self, port: int) -> None:
        self.does(f"listen 0.0.0.0 {port}")

    def end(self) -> None:
        for stream in (self._process.stdin, self._process.stdout):
            if stream is not None:
                stream.close()
        self._process.kill()
        self._process.wait()


class Simulated:
    """A simulated container that listens on request."""

    def __init__(self, daemon: Dockerd, name: str) -> None:
        self._daemon = daemon
        self._key = daemon.create(name, {"Image": "deaf:1"})
        daemon.start(self._key)
        self._container = daemon.find(self._key)
        self.pid = self._container.pid

    def opens(self, port: int) -> None:
        self._container.port_listens_at = {**self._container.port_listens_at, port: self._daemon.loop.now}

    def end(self) -> None:
        self._daemon.delete(self._key)


Any_ = Program | Simulated
Scenario = Callable[[Sockets, Any_, Any_], Coroutine[Any, Any, None]]


def run_scenario(state: str, scenario: Scenario) -> None:
    if state == "simulated":
        loop = SimLoop()
        daemon = Dockerd(loop, "w1", "seed", SimClock(loop.time), Trace(loop.time))
        daemon.images.add("deaf:1")
        loop.run(scenario(SimSockets(daemon), Simulated(daemon, "a"), Simulated(daemon, "b")))
        return
    one, other = Program(), Program()
    try:
        asyncio.run(scenario(ProcSockets(), one, other))
    finally:
        one.end()
        other.end()


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_listeners_are_found_per_namespace(world: str) -> None:
    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        asked = {one.pid: PORTS, other.pid: PORTS}
        assert await seen.listening_ports(asked) == {one.pid: frozenset(), other.pid: frozenset()}
        one.opens(80)
        one.opens(9999)
        assert await seen.listening_ports(asked) == {one.pid: frozenset({80}), other.pid: frozenset()}
        other.opens(81)
        one.opens(81)
        assert await seen.listening_ports(asked) == {one.pid: PORTS, other.pid: frozenset({81})}
        assert await seen.listening_ports({}) == {}

    run_scenario(world, scenario)


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_a_container_owns_only_its_own_listeners(world: str) -> None:
    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        sharer = Program(joins=one.pid) if isinstance(one, Program) else other
        try:
            one.opens(80)
            assert [await seen.is_server(item.pid, shares_network=True) for item in (one, sharer)] == [
                True,
                False,
            ]
            sharer.opens(81)
            assert await seen.is_server(sharer.pid, shares_network=True)
        finally:
            sharer.end()
        assert not await seen.is_server(sharer.pid, shares_network=True)

    run_scenario(world, scenario)


@pytest.mark.root
@pytest.mark.parametrize(
    ("command", "alone", "shared"),
    [
        ("listen 0.0.0.0 40000", True, True),
        ("listen 127.0.0.1 80", False, True),
        ("udp 0.0.0.0 53", True, True),
        ("udp 127.0.0.11 53", False, True),
        ("udp 0.0.0.0 0", False, False),
        ("unix FOLDER/a 0", True, True),
        ("unix @abstract 0", False, False),
    ],
)
def test_which_sockets_make_a_server(command: str, *, alone: bool, shared: bool, tmp_path) -> None:
    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        assert isinstance(one, Program)
        one.does(command.replace("FOLDER", str(tmp_path)))
        assert await seen.is_server(one.pid, shares_network=False) == alone
        assert await seen.is_server(one.pid, shares_network=True) == shared
        assert not await seen.is_server(other.pid, shares_network=False)

    run_scenario("real", scenario)


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_listeners_are_counted_per_namespace(world: str, tmp_path) -> None:
    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        one.opens(80)
        one.opens(81)
        assert [await seen.count_listeners(item.pid) for item in (one, other)] == [2, 0]
        one.end()
        assert await seen.count_listeners(one.pid) is None
        if isinstance(other, Program):
            unreachable = ("listen 127.0.0.11 53", "udp 0.0.0.0 53", "unix @abstract 0")
            for command in (*unreachable, f"unix {tmp_path}/a 0", f"unix {tmp_path}/b 0"):
                other.does(command)
                assert await seen.count_listeners(other.pid) == int(command not in unreachable)

    run_scenario(world, scenario)


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_exited_process_is_omitted(world: str) -> None:
    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        one.opens(80)
        other.end()
        assert await seen.listening_ports({one.pid: PORTS, other.pid: PORTS, 0: PORTS}) == {
            one.pid: frozenset({80})
        }

    run_scenario(world, scenario)


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_interface_addresses(world: str) -> None:
    async def scenario(seen: Sockets, _one: Any_, _other: Any_) -> None:
        found = await seen.addresses(["lo", "nosuch0"])
        assert "127.0.0.1" in found.pop("lo")
        assert found == {"nosuch0": ()}

    run_scenario(world, scenario)


@pytest.mark.parametrize("world", [pytest.param("real", marks=pytest.mark.root), "simulated"])
def test_host_has_a_loopback_address_and_none_of_its_containers_sockets(world: str) -> None:
    async def scenario(seen: Sockets, one: Any_, _other: Any_) -> None:
        one.opens(29871)
        assert 29871 not in {item.port for item in await seen.host_sockets()}
        assert HostAddress("lo", "127.0.0.1") in (await seen.host_network())[0]

    run_scenario(world, scenario)


# ------------------------------------------------------------ real kernel only


@pytest.fixture
def program() -> Iterator[Program]:
    made = Program()
    yield made
    made.end()


async def _open(pid: int, *ports: int) -> frozenset[int]:
    return (await ProcSockets().listening_ports({pid: frozenset(ports or PORTS)}))[pid]


@pytest.mark.root
async def test_loopback_listeners_do_not_count(program: Program) -> None:
    for address in ("127.0.0.1", "127.0.0.53", "::1", "::ffff:127.0.0.2"):
        program.does(f"listen {address} 80")
        assert await _open(program.pid) == frozenset(), address
    program.does("listen :: 81")
    assert await _open(program.pid) == frozenset({81}), "IPv6, and by it IPv4 too"


@pytest.mark.root
async def test_udp_and_sockets_that_are_only_bound_do_not_count(program: Program) -> None:
    program.does("udp 0.0.0.0 80")
    program.does("bind 0.0.0.0 81")
    assert await _open(program.pid) == frozenset()


@pytest.mark.root
async def test_reading_stops_before_connections(program: Program, monkeypatch: pytest.MonkeyPatch) -> None:
    program.opens(80)
    program.does("fill 127.0.0.1 80")
    program.opens(81)
    program.does("listen :: 65535")
    assert await _open(program.pid, 80, 81, 65535) == frozenset({80, 81, 65535})
    read = 0
    right = sockets._parse_listeners

    def counting(lines: Iterator[bytes]) -> Iterator[int]:
        def counted() -> Iterator[bytes]:
            nonlocal read
            for line in lines:
                read += 1
                yield line

        return right(counted())

    monkeypatch.setattr(sockets, "_parse_listeners", counting)
    assert await _open(program.pid, 80, 81, 65535) == frozenset({80, 81, 65535})
    assert read <= 4, "three that listen, and the first of 600 connections"


@pytest.mark.root
async def test_shared_namespace_shows_all_listeners(program: Program) -> None:
    """As a container on the host network does."""
    program.opens(80)
    standalone = subprocess.Popen(["nsenter", "-t", str(program.pid), "-n", "sleep", "1000"])
    try:
        async with asyncio.timeout(10):
            while await _open(standalone.pid) != frozenset({80}):  # nsenter has not switched yet
                await asyncio.sleep(0.01)
    finally:
        standalone.kill()
        standalone.wait()


@pytest.mark.root
async def test_kernel_without_ipv6(program: Program, monkeypatch: pytest.MonkeyPatch) -> None:
    program.opens(80)
    monkeypatch.setattr(sockets, "TABLES", ("tcp", "tcp-that-is-not-there"))
    assert await _open(program.pid) == frozenset({80})


def test_descriptor_shortage_is_not_process_exit() -> None:
    """The Engine is unreachable then too, so all of the node's tasks would be failed and later stopped."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, hard))
    try:
        found = sockets._scan({os.getpid(): PORTS})
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    assert found == {os.getpid(): frozenset()}


def test_simulated_container_can_be_set_never_to_listen() -> None:
    loop = SimLoop()
    try:
        daemon = Dockerd(loop, "w1", "seed", SimClock(loop.time), Trace(loop.time))
        daemon.images.add("deaf:1")
        made = Simulated(daemon, "a")
        assert daemon.find(made._key).listens_at == math.inf
    finally:
        loop.dispose()


@pytest.mark.root
def test_tables_are_read_only_when_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    """Reading one just to check that a process exists is almost half of the agent's cost per start."""
    read, listeners = [], sockets._parse_listeners
    monkeypatch.setattr(
        sockets, "_parse_listeners", lambda lines: read.append(lines.name) or listeners(lines)
    )

    async def scenario(seen: Sockets, one: Any_, other: Any_) -> None:
        one.opens(80)
        other.end()
        assert await seen.listening_ports({one.pid: frozenset(), other.pid: frozenset()}) == {
            one.pid: frozenset()
        }
        assert await seen.listening_ports({one.pid: frozenset({80})}) == {one.pid: frozenset({80})}
        assert read == [f"/proc/{one.pid}/net/tcp"]

    run_scenario("real", scenario)


@pytest.mark.root
def test_host_scan_finds_servers_of_other_processes(
    program: Program, monkeypatch: pytest.MonkeyPatch
) -> None:
    for command in ("listen 0.0.0.0 80", "listen ::ffff:127.0.0.2 81", "udp :: 53", "bind 0.0.0.0 82",
                    "udp 0.0.0.0 45000", "fill 127.0.0.1 80"):  # fmt: skip
        program.does(command)
    scanner, namespace = host_usage.SocketScanner(), f"/proc/{program.pid}/ns/net"

    def scan() -> set[tuple[str, str, int]]:
        with socket.create_server(("127.0.0.1", 83)):
            found = scanner.scan()
        with open(f"/proc/{program.pid}/comm") as name:
            assert {item.program for item in found} == {name.read().strip()}
        return {(item.protocol, item.address, item.port) for item in found}

    servers = {("tcp", "0.0.0.0", 80), ("tcp", "127.0.0.2", 81), ("udp", "::", 53)}
    assert run_in_netns(namespace, scan) == servers
    monkeypatch.setattr(host_usage, "MIN_EPHEMERAL_AGE", 0)
    assert run_in_netns(namespace, scan) == {*servers, ("udp", "0.0.0.0", 45000)}


@pytest.mark.root
def test_host_routes_of_all_tables_are_read(program: Program) -> None:
    for route in ("10.1.0.0/16 dev lo", "10.2.0.0/16 dev lo table 52", "default dev lo"):
        subprocess.run(
            ["nsenter", "-t", str(program.pid), "-n", "ip", "route", "add", *route.split()], check=True
        )
    _, found = run_in_netns(f"/proc/{program.pid}/ns/net", host_usage.read_network)
    assert {item for item in found if "." in item.subnet} == {
        HostRoute("10.1.0.0/16", "lo"),
        HostRoute("10.2.0.0/16", "lo"),
    }


WORKER = """
import os, sys, time
if os.fork():
    os.wait()
    print("done", flush=True)
    sys.stdin.read()
elif os.fork():
    os.wait()
else:
    while time.process_time() < 0.1:
        pass
    print("done", flush=True)
    sys.stdin.readline()
"""


async def test_activity_includes_descendants_whether_they_run_or_have_ended() -> None:
    command = [sys.executable, "-c", WORKER]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0) as process:
        for _ in range(2):
            process.stdout.readline()
            found = await ProcSockets().activity(process.pid)
            assert found.cpu_seconds >= 0.08
            process.stdin.write(b"\n")
    assert await ProcSockets().activity(process.pid) is None
