"""Raft commit throughput and latency, compared with etcd on the same host.

    python -m tests.bench.raft [--rounds 3] [--seconds 5] [--folder /var/tmp]

Needs Debian's etcd-server. Each cluster has three members on loopback, with default settings and mutual TLS.
Both use the same disk (`--folder` must not be a tmpfs) and sync each write on a majority before responding.

One client connection to the leader keeps 1, 64 or 512 writes of 256 B or 4 KB in flight, over 1,000 keys. It
uses gRPC for etcd and a minimal endpoint in front of `RaftLog.propose` for swarmpy. Both clusters run
throughout. The load alternates between them, in reverse order each round.
"""

import argparse
import asyncio
import os
import shutil
import tempfile
import time
from pathlib import Path

from tests.bench import etcd
from tests.bench.puts import Load, drive
from tests.bench.raft_members import RaftCluster
from tests.bench.results import Samples, table
from tests.report import Report

RATE, P50, P99 = "writes/s", "p50 (ms)", "p99 (ms)"
CELLS = [(size, outstanding) for size in (256, 4096) for outstanding in (1, 64, 512)]


def disk_latency(directory: Path) -> tuple[float, float]:
    """Return the (p50, p99) seconds for a 4 KB append and fdatasync."""
    took = []
    with (directory / "probe").open("wb", buffering=0) as file:
        for _ in range(200):
            start = time.perf_counter()
            file.write(b"x" * 4096)
            os.fdatasync(file.fileno())
            took.append(time.perf_counter() - start)
    took.sort()
    return took[100], took[198]


def measure(notes: Samples, directory: Path, rounds: int, seconds: float) -> None:
    """Measure every write size and concurrency for `rounds` rounds."""
    with RaftCluster(directory / "ours") as ours, etcd.Etcd(directory / "etcd") as theirs:
        for number in range(rounds):
            p50, p99 = disk_latency(directory)
            print(f"round {number + 1}; disk baseline: p50 {p50 * 1000:.2f} ms, p99 {p99 * 1000:.2f} ms")
            for size, outstanding in CELLS:
                what = f"{'256 B' if size == 256 else '4 KB'}, {outstanding} in flight"
                for contender in (ours, theirs) if number % 2 else (theirs, ours):
                    load: Load = asyncio.run(
                        drive(contender.client, contender.leader(), size, outstanding, seconds)
                    )
                    notes.add(f"{what}: {RATE}", contender.name, load.rate)
                    notes.add(f"{what}: {P50}", contender.name, load.p50 * 1000)
                    notes.add(f"{what}: {P99}", contender.name, load.p99 * 1000)
                    notes.add(f"{what}: client CPU (µs/write)", contender.name, load.client)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=float, default=5.0, help="Duration of each load run (%(default)s)")
    parser.add_argument("--folder", default="/var/tmp", help="Directory on the disk to measure (%(default)s)")
    options = parser.parse_args()
    etcd.require()
    notes = Samples()
    with Report("tests.bench.raft") as report:
        directory = Path(tempfile.mkdtemp(prefix="swarmpy-raft-", dir=options.folder))
        try:
            measure(notes, directory, options.rounds, options.seconds)
        finally:
            shutil.rmtree(directory)
        report.add(*table(notes.figures, etcd.Etcd.name))


if __name__ == "__main__":
    main()
