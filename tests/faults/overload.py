"""Checks that a cluster keeps its leader on a heavily overloaded host.

    python -m tests.faults.overload --minutes 30 --hogs 24 --seeds 1401

Services of five tasks are continuously created and removed in a lab of 3 managers and 2 workers, alongside
the fault campaign's clients and `--hogs` CPU-bound processes. The hogs do useful work: they run simulator
seeds, starting at `--seeds`. Exits with 0 only if there was no election, no client saw a violation and no
seed failed. Requires root and a Docker Engine.
"""

import argparse
import contextlib
import itertools
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field
from pathlib import Path

from swarmpy.lab import cgroups, nodes
from swarmpy.lab.processes import nsenter_command
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.faults.campaign import save_logs
from tests.faults.recorder import Recorder
from tests.faults.report import percentile
from tests.report import RELIABILITY, Report, add_write_option

ELECTED = ": leadership acquired: term="
"""The log line of a manager that becomes the leader."""
TASKS = 5
CHURN_TIMEOUT = 300.0
"""Timeout in seconds for five tasks to start or stop under any load."""
SAMPLE_INTERVAL = 10.0
"""Seconds between load average samples."""
SEEDS_PER_PROCESS = 5
"""Seeds per process. Starting a process takes about half as long as one seed."""


@dataclass
class Hogs:
    """CPU-bound processes that run simulator seeds.

    They run inside the cluster's nodes, like user workloads. The kernel shares CPU between cgroups first, so
    a hog outside them would compete with a whole node.
    """

    cluster: Cluster
    count: int
    first: int
    played: int = 0
    broken: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._next, self._over = itertools.count(self.first, SEEDS_PER_PROCESS), threading.Event()
        self._lock, self._running = threading.Lock(), set[subprocess.Popen[bytes]]()
        self._threads = [threading.Thread(target=self._lives) for _ in range(self.count)]

    def __enter__(self) -> Hogs:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        with self._lock:
            for process in self._running:
                with contextlib.suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)  # its parent only waits for it
        for thread in self._threads:
            thread.join()

    def _on_a_node(self, number: int, command: list[str]) -> list[str]:
        names, lab = self.cluster.managers + self.cluster.workers, self.cluster.lab
        node = lab.node(names[number // SEEDS_PER_PROCESS % len(names)])
        return nsenter_command(
            nodes.require_running(lab, node), command, cgroups.procs_files(f"{lab.cgroup}/{node.name}")
        )

    def _lives(self) -> None:
        while True:
            with self._lock:
                if self._over.is_set():
                    return
                first = next(self._next)
                seeds = f"{first}..{first + SEEDS_PER_PROCESS - 1}"
                process = subprocess.Popen(
                    self._on_a_node(first, [sys.executable, "-m", "swarmpy", "sim", "--seeds", seeds]),
                    start_new_session=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL,
                )  # fmt: skip
                self._running.add(process)
            status = process.wait()
            with self._lock:
                self._running.discard(process)
                if self._over.is_set():
                    return
                self.played += SEEDS_PER_PROCESS
                if status:
                    self.broken.append(seeds)


def elections(cluster: Cluster) -> list[str]:
    """Return the election lines in the managers' logs so far."""
    logs = {name: nodes.log_path(cluster.lab, cluster.lab.node(name), "daemon") for name in cluster.managers}
    return [
        f"{name}: {line.strip()}"
        for name, log in logs.items()
        for line in log.read_text(errors="replace").splitlines()
        if ELECTED in line
    ]


@contextlib.contextmanager
def watching_load(samples: list[float]) -> Iterator[None]:
    """Sample the host's 1-minute load average during the block."""
    over = threading.Event()

    def looks() -> None:
        while not over.wait(SAMPLE_INTERVAL):
            samples.append(os.getloadavg()[0])

    thread = threading.Thread(target=looks)
    thread.start()
    try:
        yield
    finally:
        over.set()
        thread.join()


def churn(cluster: Cluster, end: float, figures: list[tuple[float, float]]) -> None:
    """Create and remove services until `end`, recording the seconds that each takes to start and to stop."""
    for number in itertools.count():
        if time.monotonic() > end:
            return
        name, started = f"churn-{number}", time.monotonic()
        cluster.swarmpy("service", "create", "-d", "--name", name, "--replicas", str(TASKS),
                        "--stop-grace-period", "1s", "registry:5000/sleeper:latest", seconds=CHURN_TIMEOUT)  # fmt: skip
        cluster.wait_running(name, TASKS, seconds=CHURN_TIMEOUT)
        ran = time.monotonic()
        cluster.swarmpy("service", "rm", name, seconds=CHURN_TIMEOUT)
        wait_until(
            lambda name=name: not nodes_running(cluster, name),
            CHURN_TIMEOUT,
            f"the containers of {name} are gone",
        )
        figures.append((ran - started, time.monotonic() - ran))


def nodes_running(cluster: Cluster, service: str) -> list[str]:
    """Return the nodes that run a container of the service."""
    return [name for name in cluster.managers + cluster.workers if cluster.container_ids(service, name)]


def spread(what: str, values: Iterable[float]) -> str:
    """Format a table row with the median, the p99 if there are enough samples, and the maximum."""
    known = sorted(values)
    if not known:
        return f"| {what} | never | never | never |"
    most = f"{percentile(known, 0.99):.2f}" if len(known) >= 100 else "–"
    return f"| {what} | {statistics.median(known):.2f} | {most} | {known[-1]:.2f} |"


def run(cluster: Cluster, minutes: float, hogs: int, first: int, report: Report) -> bool:
    """Run the overload test and return whether it passed."""
    sockets = [
        Path(cluster.socket(name, "SWARMPY_HOST").removeprefix("unix://")) for name in cluster.managers
    ]
    recorder, samples, problems = Recorder(sockets, first), list[float](), list[str]()
    figures: list[tuple[float, float]] = []
    recorder.begin()
    try:
        before = elections(cluster)
        assert before, f"no log says {ELECTED!r}"
        with Hogs(cluster, hogs, first) as seeds, watching_load(samples):
            try:
                churn(cluster, time.monotonic() + 60 * minutes, figures)
            except AssertionError as error:  # a wait timed out
                problems.append(str(error))
        new = [line for line in elections(cluster) if line not in before]
        problems += recorder.problems()
    finally:
        recorder.end()
    print(
        "| | p50 | p99 | max |",
        "|---|---|---|---|",
        spread("1-minute load average", samples),
        spread("write latency (s)", (ended - started for started, ended in recorder.acks)),
        spread(f"service create to {TASKS} tasks running (s)", (ran for ran, _ in figures)),
        spread("service rm to all containers stopped (s)", (gone for _, gone in figures)),
        sep="\n",
    )
    report.add(
        f"Elections: {len(new)}. Writes acknowledged: {recorder.acked():,}; reads: {recorder.reads():,}; services "
        f"created and removed: {len(figures)}. Lost writes, stale reads or timeouts: {'; '.join(problems) or 'none'}.",
        f"The {hogs} processes ran {seeds.played:,} seeds starting at {first}; failing seeds: {', '.join(seeds.broken) or 'none'}.",
    )
    for line in new:
        print(line)
    if new or problems:
        save_logs(cluster.lab, Path(tempfile.mkdtemp(prefix="overload-")))
    return not (new or problems or seeds.broken)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults.overload",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=float, default=30)
    parser.add_argument("--hogs", type=int, default=24)
    parser.add_argument("--seeds", type=int, default=1401, metavar="FIRST")
    add_write_option(parser)
    options = parser.parse_args()
    with (
        Report("tests.faults.overload", write=options.write, page=RELIABILITY) as report,
        temporary_lab(f"hot-{os.getpid()}") as lab,
    ):
        well = run(Cluster(lab), options.minutes, options.hogs, options.seeds, report)
    return 0 if well else 1


if __name__ == "__main__":
    sys.exit(main())
