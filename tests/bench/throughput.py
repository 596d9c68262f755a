"""Throughput and latency through a VIP and the routing mesh, compared with direct traffic. Needs root.

    python -m tests.bench.throughput [--rounds 30] [--seconds 0.3] [--requests 1000] [--services 1000]

Two nodes and an external client run in namespaces, with the real overlay between the nodes and a backend on
the second. The client and backend containers have rules for `--services` services. Each round measures these
paths in random order:

- the veth link between the nodes
- VXLAN from a container on the first node to the backend, without and with swarmpy's rules
- VXLAN from the container with rules to the VIP
- the published port from outside, on the backend's node and on the other node

The metrics are single-stream throughput (256 KiB writes, counted by the receiver), keep-alive round-trip time
(100-byte request, 1,000-byte response, median of a batch), and the time for one such request on a new
connection. The server does no processing and runs in a separate process on the client's core, so that CPU
placement does not affect the results.

Reports medians over the rounds. Ratios to the baseline path are computed within each round, so that
background load affects both alike.
"""

import argparse
import asyncio
import contextlib
import os
import random
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from pathlib import Path

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.ports import MeshPort, Neighbor, Return, SandboxTable, VethPort
from tests.bench.balancer import make_table, pin
from tests.bench.results import OURS, Figures, number
from tests.contracts.mesh_overlay_lab import BACKEND, BACKEND6, MTU, NETWORK, OUTSIDE, OUTSIDE6, Node, set_up
from tests.contracts.netlab import Lab, ip
from tests.report import Report

VIP = "10.60.0.2"
CLIENTS = {"client": ("10.60.0.21", "02:00:00:00:01:21"), "plain": ("10.60.0.22", "02:00:00:00:01:22")}
PORT, PUBLISHED = 90, 8090
CHUNK, REQUEST_BODY, RESPONSE_BODY = bytes(1 << 18), bytes(100), bytes(1000)
STREAM, REQUESTS, ONE = b"s", b"r", b"o"
LINGER_RESET = struct.pack("ii", 1, 0)


# ------------------------------------------------------------------ the server


def serve(port: int) -> None:
    """Serve until the parent process exits. The first byte of a connection selects its mode."""
    with socket.create_server(("", port), backlog=1024) as server:
        print("ready", flush=True)
        threading.Thread(target=lambda: (sys.stdin.read(), os._exit(0)), daemon=True).start()
        while True:
            connection, _ = server.accept()
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            kind = connection.recv(1)
            if kind == ONE:
                _served(connection, kind)
            else:
                threading.Thread(target=_served, args=(connection, kind), daemon=True).start()


def _served(connection: socket.socket, kind: bytes) -> None:
    with connection, contextlib.suppress(OSError):
        room = bytearray(1 << 20 if kind == STREAM else len(REQUEST_BODY))
        if kind == STREAM:
            received = 0
            while count := connection.recv_into(room):
                received += count
            connection.send(received.to_bytes(8))
        while kind != STREAM and connection.recv_into(room, len(REQUEST_BODY), socket.MSG_WAITALL):
            connection.send(RESPONSE_BODY)


# ------------------------------------------------------------------ the client


def connect(address: str, port: int, kind: bytes) -> socket.socket:
    made = socket.create_connection((address, port), timeout=10)
    made.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    made.send(kind)
    return made


def round_trip(connection: socket.socket) -> None:
    connection.send(REQUEST_BODY)
    answer = connection.recv(len(RESPONSE_BODY), socket.MSG_WAITALL)
    assert len(answer) == len(RESPONSE_BODY)


def stream(address: str, port: int, options: argparse.Namespace) -> float:
    """Return single-stream throughput in GB/s."""
    with connect(address, port, STREAM) as connection:
        started = time.perf_counter()
        while time.perf_counter() - started < options.seconds:
            connection.sendall(CHUNK)
        connection.shutdown(socket.SHUT_WR)
        return int.from_bytes(connection.recv(8, socket.MSG_WAITALL)) / (time.perf_counter() - started) / 1e9


def keep_alive_latency(address: str, port: int, options: argparse.Namespace) -> float:
    """Return the median keep-alive round-trip time in µs."""
    found = []
    with connect(address, port, REQUESTS) as connection:
        for _ in range(options.requests):
            started = time.perf_counter()
            round_trip(connection)
            found.append(time.perf_counter() - started)
    return statistics.median(found) * 1e6


def new_connection_latency(address: str, port: int, options: argparse.Namespace) -> float:
    """Return the median time in µs for a request on a new connection."""
    found = []
    for _ in range(options.requests // 4):
        started = time.perf_counter()
        with connect(address, port, ONE) as connection:
            round_trip(connection)
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        found.append(time.perf_counter() - started)
    return statistics.median(found) * 1e6


MEASURES: dict[str, Callable[[str, int, argparse.Namespace], float]] = {
    "single stream (GB/s)": stream,
    "keep-alive request (µs)": keep_alive_latency,
    "new connection (µs)": new_connection_latency,
}


# ------------------------------------------------------------------ network paths


@dataclass(frozen=True, slots=True)
class NetworkPath:
    """A path from a namespace to an address. `beside` names its baseline path."""

    space: str
    address: str
    port: int
    beside: str


async def build(lab: Lab, directory: Path, services: int) -> dict[str, NetworkPath]:
    lab.bridge("under")
    lab.outside = lab.space("outside")
    lab.plug(lab.outside, "eth0", "under", f"{OUTSIDE}/24", f"{OUTSIDE6}/64")
    lab.nodes = [Node(lab, number, directory / str(number)) for number in (1, 2)]
    first, second = lab.nodes
    backend = await set_up(lab)
    client, plain = [await container(lab, first, name, *about) for name, about in CLIENTS.items()]
    stations = [Neighbor(mac, first.address, (address,)) for address, mac in CLIENTS.values()]
    await second.overlay.update_neighbors(NETWORK, stations, [])
    many = replace(make_table(services, 10), services=(replace(make_table(0, 1).services[0], vip=VIP, backends=(BACKEND,)),
                                                  *make_table(services, 10).services[1:]))  # fmt: skip
    balancer = NftBalancer()
    await balancer.apply(client, many, None)
    returns = tuple(Return(number, node.mac, node.own, node.own6) for number, node in enumerate(lab.nodes, 1))
    await balancer.apply(backend, SandboxTable(many.services, BACKEND, returns, BACKEND6), None)
    for node in lab.nodes:
        ports = (MeshPort("tcp", PUBLISHED, PORT, (BACKEND,)),)
        await node.mesh.apply(replace(node.table, ports=ports, hosts=(("tcp", PUBLISHED, ""),)), None)
    direct = "direct over VXLAN"
    return {
        "veth between the nodes": NetworkPath(first.space, second.address, PORT, "veth between the nodes"),
        direct: NetworkPath(plain, BACKEND, PORT, direct),
        "direct over VXLAN, swarmpy rules": NetworkPath(client, BACKEND, PORT, direct),
        "VIP over VXLAN": NetworkPath(client, VIP, PORT, direct),
        "mesh via the backend's node": NetworkPath(lab.outside, second.address, PUBLISHED, direct),
        "mesh via the other node and VXLAN": NetworkPath(lab.outside, first.address, PUBLISHED, direct),
    }


async def container(lab: Lab, node: Node, name: str, address: str, mac: str) -> str:
    """Create a namespace attached to the node's overlay."""
    end = await node.overlay.add_veth(VethPort(name, NETWORK, mac, MTU))
    space = lab.space(name)
    ip(f"-n {lab.name(node.space)} link set {end} netns {lab.name(space)} name eth0")
    ip(f"-n {lab.name(space)} address add {address}/24 dev eth0")
    ip(f"-n {lab.name(space)} link set eth0 up")
    return space


async def teardown(lab: Lab) -> None:
    for node in getattr(lab, "nodes", ()):
        await node.mesh.clear()
        await node.overlay.clear()
        node.overlay.close()
        subprocess.run(["umount", str(node.directory)], capture_output=True, check=False)


@contextlib.contextmanager
def server(space: str):
    command = [
        "ip",
        "netns",
        "exec",
        Lab.name(space),
        sys.executable,
        "-m",
        "tests.bench.throughput",
        "--serve",
        str(PORT),
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        try:
            yield
        finally:
            process.stdin.close()


def measure_paths(ways: dict[str, NetworkPath], options: argparse.Namespace) -> Figures:
    """Return one sample per round for each path and metric."""
    found: Figures = {f"{name}: {what}": {OURS: []} for name in ways for what in MEASURES}
    for turn in range(options.rounds + 1):
        print(f"  round {turn} of {options.rounds}", flush=True)
        for what, measure in MEASURES.items():
            for name in random.sample(list(ways), len(ways)):
                way = ways[name]
                value = run_in_netns(way.space, measure, way.address, way.port, options)
                if turn:  # round 0 is a warm-up
                    found[f"{name}: {what}"][OURS].append(value)
    return found


def table(ways: dict[str, NetworkPath], figures: Figures) -> list[str]:
    """Return a table of medians and of median per-round ratios to the baseline path."""
    lines = ["| | " + " | ratio | ".join(MEASURES) + " | ratio |", "|---" * (1 + 2 * len(MEASURES)) + "|"]
    for name, way in ways.items():
        cells = [name]
        for what in MEASURES:
            values, beside = (figures[f"{item}: {what}"][OURS] for item in (name, way.beside))
            ratio = statistics.median(one / other for one, other in zip(values, beside, strict=True))
            cells += [number(statistics.median(values)), f"{ratio:.2f}"]
        lines.append(f"| {' | '.join(cells)} |")
    return lines


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument("--seconds", type=float, default=0.3, help="Duration of each stream")
    parser.add_argument("--requests", type=int, default=1000, help="Requests per batch")
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--core", type=int, default=None, help="CPU core to run on (default: the last)")
    parser.add_argument("--serve", type=int, default=0, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.serve:
        serve(options.serve)
    lab = Lab()
    with (
        Report("tests.bench.throughput") as report,
        tempfile.TemporaryDirectory() as directory,
    ):
        pin(options.core)
        try:
            ways = asyncio.run(build(lab, Path(directory), options.services))
            backend = next(space for space in lab.spaces if space.endswith("backend"))
            with server(backend), server(lab.nodes[1].space):
                figures = measure_paths(ways, options)
        finally:
            asyncio.run(teardown(lab))
            lab.close()
        report.add(*table(ways, figures))


if __name__ == "__main__":
    main()
