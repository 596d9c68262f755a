"""Load balancer cost: initial programming, incremental updates and connection setup. Needs root.

    python -m tests.bench.balancer [--services 1000] [--backends 10] [--rounds 5] [--connections 3000]

Programming compares in-process libnftables with one nft subprocess per transaction.

Connection setup opens a connection, sends a greeting and closes it, over each path in random order. One
thread is both client and server, so the time covers only the kernel path and a few system calls, with no
wakeups. (`tests.bench.throughput` uses a separate server process.) The baseline is a single DNAT rule. Every
container on a user-defined network pays for the Engine's resolver rules in any case.
"""

import argparse
import os
import random
import socket
import statistics
import struct
import subprocess
import time
from collections.abc import Callable

from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, libnftables
from swarmpy.ports import SandboxTable, VirtualService
from tests.bench.results import OURS, Samples, table
from tests.contracts.netlab import Lab
from tests.report import Report

VIP, BACKENDS = "10.50.0.2", ("10.50.0.11", "10.50.0.12")
PORT = 80
BATCH = 100
"""Connections per timing sample."""
LINGER_RESET = struct.pack("ii", 1, 0)
TRACKED = "table ip one { chain a { type filter hook output priority 0; ct state invalid accept; }; }\n"
ENGINE = """
table ip engine {
 chain out { type nat hook output priority -100; ip daddr 127.0.0.11 jump dns_out; }
 chain dns_out { tcp dport 53 dnat to 127.0.0.11:43053; udp dport 53 dnat to 127.0.0.11:43054; }
 chain post { type nat hook postrouting priority 100; ip daddr 127.0.0.11 jump dns_post; }
 chain dns_post { ip saddr 127.0.0.11 tcp sport 43053 snat to :53; ip saddr 127.0.0.11 udp sport 43054 snat to :53; }
}
"""
BASELINE_RULES = f"""
table ip one {{
 chain out {{ type nat hook output priority -100; ip daddr {VIP} dnat to {BACKENDS[0]}; }}
}}
"""
PATHS = {
    "direct, no rules": ("", False, BACKENDS[0]),
    "direct, connection tracking": (TRACKED, False, BACKENDS[0]),
    "direct, Engine rules": (ENGINE, False, BACKENDS[0]),
    "direct, Engine and swarmpy rules": (ENGINE, True, BACKENDS[0]),
    "baseline: one DNAT rule": (BASELINE_RULES, False, VIP),
    "baseline with Engine rules": (ENGINE + BASELINE_RULES, False, VIP),
    "VIP, swarmpy rules": ("", True, VIP),
    "VIP, Engine and swarmpy rules": (ENGINE, True, VIP),
}
"""Per path: other nftables rules, whether swarmpy's rules are installed, and the destination."""
TIME_LABEL = "time (ms)"


def make_table(services: int, backends: int, changed: int = -1) -> SandboxTable:
    made = [VirtualService(VIP, BACKENDS)]
    for number in range(services):
        at = f"{number // 250}.{number % 250 + 1}"
        slots = tuple(f"10.{100 + slot}.{at}" for slot in range(backends + (number == changed)))
        made.append(VirtualService(f"10.51.{at}", slots))
    return SandboxTable(services=tuple(made))


def run_nft_subprocess(commands: str) -> None:
    subprocess.run(["nft", "-f", "-"], input=commands, text=True, check=True)


def timed(work: Callable[[], object]) -> float:
    started = time.perf_counter()
    work()
    return (time.perf_counter() - started) * 1000


def measure_programming(notes: Samples, space: str, options: argparse.Namespace) -> None:
    """Time all of `apply` (fingerprint check, transaction, flow deletion, new fingerprint) with both
    backends.
    """
    first, second = (
        make_table(options.services, options.backends),
        make_table(options.services, options.backends, 7),
    )
    for _ in range(options.rounds):
        for way, run in ((OURS, libnftables.run), ("nft subprocess", run_nft_subprocess)):
            balancer = NftBalancer(run)
            steps = (
                (
                    "minimal transaction",
                    lambda run=run: run("add table inet bench\ndelete table inet bench\n"),
                ),
                ("initial programming", lambda item=balancer: item._apply(space, first, None)),
                ("one backend added", lambda item=balancer: item._apply(space, second, first)),
                ("one backend removed", lambda item=balancer: item._apply(space, first, second)),
                ("no change", lambda item=balancer: item._apply(space, first, first)),
                ("full rewrite, no cached state", lambda item=balancer: item._apply(space, second, None)),
                ("all rules removed", balancer._clear),
            )
            for name, work in steps:
                notes.add(f"{name}: {TIME_LABEL}", way, run_in_netns(space, timed, work))
        looked = run_in_netns(space, timed, lambda: conntrack.delete_flows(lambda flow: False))
        notes.add(f"conntrack table scan: {TIME_LABEL}", OURS, looked)


def listen(space: str) -> socket.socket:
    made = run_in_netns(space, socket.socket)
    made.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    made.bind(("", PORT))
    made.listen(BATCH)
    made.setblocking(False)
    return made


def batch(address: str, servers: list[socket.socket]) -> float:
    """Return the mean µs to open, greet and close a connection in one thread. `servers` are polled
    round-robin.
    """
    turn, count = 0, len(servers)
    started = time.perf_counter()
    for _ in range(BATCH):
        client = socket.socket()
        client.connect((address, PORT))
        while True:
            turn = (turn + 1) % count
            try:
                served, _ = servers[turn].accept()
            except BlockingIOError:
                continue
            break
        served.send(b"hello")
        client.recv(10)
        served.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, LINGER_RESET)
        client.close()
        served.close()
    return (time.perf_counter() - started) / BATCH * 1e6


def measure_interleaved(rounds: int, measure: Callable[[str], float]) -> dict[str, list[float]]:
    """Call `measure` for each path, in a new random order each round."""
    found: dict[str, list[float]] = {name: [] for name in PATHS}
    for _ in range(rounds):
        for name in random.sample(list(PATHS), len(PATHS)):
            found[name].append(measure(name))
    return found


def measure_connection_setup(
    spaces: dict[str, str], homes: list[str], options: argparse.Namespace
) -> list[str]:
    """Return a table of median connection setup times in µs."""
    servers = [listen(home) for home in homes]

    def measure(name: str) -> float:
        address = PATHS[name][2]
        balanced = address == VIP and PATHS[name][1]
        return run_in_netns(spaces[name], batch, address, servers if balanced else servers[:1])

    measure_interleaved(3, measure)
    found = measure_interleaved(options.rounds * options.connections // BATCH, measure)
    for server in servers:
        server.close()
    base = statistics.median(found["direct, no rules"])
    lines = ["| Connection setup | µs | Ratio |", "|---|---|---|"]
    for name, values in found.items():
        median = statistics.median(values)
        lines.append(f"| {name} | {median:.1f} | {median / base:.2f} |")
    return lines


def pin(core: int | None) -> None:
    """Pin this process and its future children to one core."""
    cores = os.sched_getaffinity(0)
    os.sched_setaffinity(0, {max(cores) if core is None else core})


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--services", type=int, default=1000)
    parser.add_argument("--backends", type=int, default=10)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--connections", type=int, default=3000)
    parser.add_argument("--core", type=int, default=None, help="CPU core to run on (default: the last)")
    options = parser.parse_args()
    notes, lab = Samples(), Lab()
    with Report("tests.bench.balancer") as report:
        try:
            lab.bridge("br0")
            homes = [lab.space(f"b{number}") for number in range(len(BACKENDS))]
            for home, address in zip(homes, BACKENDS, strict=True):
                lab.plug(home, "eth0", "br0", f"{address}/24")
            measure_programming(notes, lab.space("scratch"), options)
            pin(options.core)
            opened = measure_connection_setup(clients(lab, options), homes, options)
        finally:
            lab.close()
        report.add(*table(notes.figures))
        report.add(*opened)


def clients(lab: Lab, options: argparse.Namespace) -> dict[str, str]:
    """Create a client namespace for each path."""
    spaces = {}
    for number, (name, (others, ours, _)) in enumerate(PATHS.items(), 21):
        space = spaces[name] = lab.space(f"c{number}")
        lab.plug(space, "eth0", "br0", f"10.50.0.{number}/24")
        if others:
            run_in_netns(space, libnftables.run, others)
        if ours:
            run_in_netns(
                space, NftBalancer()._apply, space, make_table(options.services, options.backends), None
            )
    return spaces


if __name__ == "__main__":
    main()
