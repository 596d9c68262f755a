"""Forwarding entry programming time: raw netlink, pyroute2 and `bridge -batch`.

    python -m tests.bench.forwarding [--peers 1000] [--rounds 3] [--without-objects]        (as root)

Each peer is one FDB entry and one neighbor entry on a VXLAN device in a temporary namespace. Results are wall
time in milliseconds; the batch time includes generating the commands and starting both programs. Also reports
the median time to create and remove a veth pair, over 20 pairs.
"""

import argparse
import asyncio
import contextlib
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from typing import Any

from pyroute2 import IPRoute

from swarmpy.adapters.linux import netns
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.model.network.tables import derive_mac
from swarmpy.ports import Link, Neighbor, VethPort
from tests.bench.results import OURS, Samples, table
from tests.report import Report

NET = "bench" + "x" * 20
LINK = Link(NET, 4096, 1450, "10.231.0.1", 4789, ("10.20.0.1/16",))
PERMANENT = 0x80


@contextlib.contextmanager
def temporary_overlay() -> Iterator[KernelOverlay]:
    """Yield an overlay in a temporary namespace and directory."""
    name = f"swb{os.getpid()}"
    subprocess.run(["ip", "netns", "add", name], check=True)
    with tempfile.TemporaryDirectory() as directory:
        overlay = KernelOverlay(f"{directory}/netns", f"/run/netns/{name}")
        try:
            yield overlay
        finally:
            asyncio.run(overlay.clear())
            overlay.close()
            subprocess.run(["umount", f"{directory}/netns"], check=True)
            subprocess.run(["ip", "netns", "del", name], check=True)


def timed(job: Callable[[], Any]) -> float:
    start = time.perf_counter()
    job()
    return (time.perf_counter() - start) * 1000


def raw(overlay: KernelOverlay, peers: list[Neighbor]) -> tuple[float, float, float]:
    add = timed(lambda: asyncio.run(overlay.update_neighbors(NET, peers, [])))
    dump = timed(lambda: asyncio.run(overlay.observe()))
    remove = timed(lambda: asyncio.run(overlay.update_neighbors(NET, [], peers)))
    return add, dump, remove


def objects(overlay: KernelOverlay, peers: list[Neighbor]) -> tuple[float, float, float]:
    """Time pyroute2 inside the namespace, with one request and acknowledgement at a time."""

    def job() -> tuple[float, float, float]:
        with IPRoute() as netlink:
            index = netlink.link_lookup(ifname="vx0")[0]

            def each(fdb: str, neigh: str) -> None:
                for peer in peers:
                    netlink.fdb(fdb, ifindex=index, lladdr=peer.mac, dst=peer.vtep, state=PERMANENT)
                    netlink.neigh(
                        neigh, ifindex=index, dst=peer.addresses[0], lladdr=peer.mac, state=PERMANENT
                    )

            add = timed(lambda: each("append", "add"))
            dump = timed(
                lambda: (list(netlink.fdb("dump", ifindex=index)), list(netlink.neigh("dump", ifindex=index)))
            )
            return add, dump, timed(lambda: each("del", "del"))

    home = os.open(overlay.namespace(NET), os.O_RDONLY)
    try:
        return netns.run_in_netns_fd(home, job)
    finally:
        os.close(home)


def batch(overlay: KernelOverlay, peers: list[Neighbor]) -> tuple[float, float, float]:
    enter = ["nsenter", f"--net={overlay.namespace(NET)}"]

    def each(fdb: str, neigh: str) -> None:
        forwards = "".join(f"fdb {fdb} {peer.mac} dev vx0 dst {peer.vtep} self permanent\n" for peer in peers)
        answers = "".join(
            f"neigh {neigh} {peer.addresses[0]} dev vx0 lladdr {peer.mac} nud permanent\n" for peer in peers
        )
        for program, text in (("bridge", forwards), ("ip", answers)):
            subprocess.run([*enter, program, "-force", "-batch", "-"], input=text, text=True, check=True)

    def dump() -> None:
        for words in (["bridge", "fdb", "show", "dev", "vx0"], ["ip", "neigh", "show", "dev", "vx0"]):
            subprocess.run([*enter, *words], stdout=subprocess.DEVNULL, check=True)

    return timed(lambda: each("append", "add")), timed(dump), timed(lambda: each("del", "del"))


async def measure_veth(overlay: KernelOverlay) -> tuple[float, float]:
    made: list[float] = []
    gone: list[float] = []
    for number in range(20):
        start = time.perf_counter()
        await overlay.add_veth(VethPort(f"e{number}", NET, derive_mac(str(number)), 1450))
        made.append((time.perf_counter() - start) * 1000)
    for number in range(20):
        start = time.perf_counter()
        await overlay.remove_veth(NET, f"e{number}")
        gone.append((time.perf_counter() - start) * 1000)
    return statistics.median(made), statistics.median(gone)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("--peers", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--without-objects", action="store_true")
    options = parser.parse_args()
    peers = [Neighbor(derive_mac("peer", str(number)), f"10.231.{number >> 8}.{number & 255}",
                       (f"10.20.{number >> 8}.{number & 255}",))
             for number in range(2, options.peers + 2)]  # fmt: skip
    ways = {OURS: raw, "bridge -batch": batch}
    if not options.without_objects:
        ways["pyroute2"] = objects
    notes = Samples()
    with Report("tests.bench.forwarding") as report, temporary_overlay() as overlay:
        asyncio.run(overlay.ensure(LINK))
        for _ in range(options.rounds):
            for name, way in ways.items():
                for what, value in zip(("added", "listed", "removed"), way(overlay, peers), strict=True):
                    notes.add(f"{options.peers:,} peers {what} (ms)", name, value)
        made, gone = asyncio.run(measure_veth(overlay))
        notes.add("container attached (ms)", OURS, made)
        notes.add("container detached (ms)", OURS, gone)
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
