"""CPU and memory of idle nodes, with and without routes, beside Docker Swarm and a release.

    python -m tests.bench.idle [--release VERSION] [--profile] [--write]      needs root

Each cluster has a lab of its own. All are measured in the same seconds, because the host's speed varies.
With `--profile`, the present code also prints what each of its loops costs, which adds a little to its total.
"""

import argparse
import os
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench import accounted
from tests.bench.beside_swarm import node_cost
from tests.bench.contenders import WAIT_TIMEOUT, Contender, DockerSwarm, Swarmpy, without_live_restore
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report, add_write_option
from tests.upgrade import release

IDLE_CONTAINERS = 20
"""Sleeping containers on each node."""
ROUTES = 3
SETTLE_TIME = 12.0
"""Seconds for status updates, the history's first sample, and throttled checks to return to their pace."""
PROFILE_ROWS = 25


def form(stack: ExitStack, options: argparse.Namespace, folder: Path) -> list[Contender]:
    """Return the clusters, the present code's first."""
    kinds = [Swarmpy, DockerSwarm, Swarmpy] if options.release else [Swarmpy, DockerSwarm]
    create = partial(temporary_lab, managers=options.managers, workers=options.workers, with_cluster=False)
    clusters = [kind(stack.enter_context(create(f"idle-{os.getpid()}-{n}"))) for n, kind in enumerate(kinds)]
    without_live_restore(clusters[1].lab)
    if options.profile:
        clusters[0].wrapper = accounted.wrapper(folder)
    if options.release:
        clusters[2].name = f"swarmpy {options.release}"
        clusters[2].wrapper = release.check_out(folder / "release", options.release)
    for one in clusters:
        one.form()
    return clusters


def wait_for_tasks(one: Contender, count: int) -> None:
    """Wait until the cluster has this many running tasks."""

    def running() -> int:
        return sum(task["Status"]["State"] == "running" for task in one.ask(one.first, "GET", "/tasks"))

    wait_until(lambda: running() == count, WAIT_TIMEOUT, f"{one.name} runs {count} tasks")


def measure_cost(clusters: list[Contender], notes: Samples, case: str, seconds: float) -> None:
    """Record each node's CPU use in one window, and its resident memory at the end."""
    before = [
        (one, node, node_cost(one.lab, node)[0], time.monotonic())
        for one in clusters
        for node in one.lab.members
    ]
    time.sleep(seconds)
    for one, node, spent, started in before:
        total, memory = node_cost(one.lab, node)
        share = (total - spent) / (time.monotonic() - started)
        notes.add(f"{case.format(node.role)} (% of a core)", one.name, 100 * share)
        notes.add(f"{case.format(node.role)}: memory (MiB)", one.name, memory)


def print_profile(accounts: dict[str, accounted.Account]) -> None:
    """Print each daemon's most expensive loops."""
    for node, account in accounts.items():
        total = account["daemon"]
        print(f"==== {node}: {1000 * total['seconds']:.0f} ms, {total['wakeups']} wake-ups")
        runs = account["steps"] | account["jobs"]
        for name, seconds in Counter(account["seconds"]).most_common(PROFILE_ROWS):
            print(f"{1000 * seconds:7.1f} ms {runs.get(name, 0):6} times  {name}")
        print(f"Engine calls: {account['engine']}")


def measure(clusters: list[Contender], notes: Samples, options: argparse.Namespace, folder: Path) -> None:
    """Run all cases."""
    lab = clusters[0].lab

    def idle(measured: list[Contender], case: str) -> None:
        time.sleep(SETTLE_TIME)
        if options.profile:
            accounted.collect(lab, folder)
        for _ in range(options.rounds):
            measure_cost(measured, notes, case, options.seconds)
        if options.profile:
            print_profile(accounted.collect(lab, folder))

    tasks = options.containers * len(lab.members)
    for one in clusters:
        one.create("idle", tasks)
        wait_for_tasks(one, tasks)
    idle(clusters, "idle {}")
    routed = [one for one in clusters if isinstance(one, Swarmpy)]
    for one in routed:
        for number in range(ROUTES):
            route = f"--route=site{number}.test,tls=internal"
            Cluster(one.lab, one.wrapper if one.lab != lab else ()).create(
                f"site{number}", "--replicas=2", route
            )
        wait_for_tasks(one, tasks + 2 * ROUTES)
    idle(routed, "idle {} with routes")


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench.idle", description=__doc__.splitlines()[0])
    parser.add_argument("--release", choices=release.since("0.3.0"), help="Also measure this release")
    parser.add_argument("--rounds", type=int, default=2)
    parser.add_argument("--seconds", type=float, default=20, help="Of each round (%(default)s)")
    parser.add_argument("--containers", type=int, default=IDLE_CONTAINERS, help="On each node (%(default)s)")
    parser.add_argument("--managers", type=int, default=3)
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--profile", action="store_true")
    add_write_option(parser)
    options, notes = parser.parse_args(), Samples()
    with Report("tests.bench.idle", write=options.write) as report, ExitStack() as stack:
        report.add(f"On {engines.use_newest()}.")
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        measure(form(stack, options, folder), notes, options, folder)
        report.add(*table(notes.figures, DockerSwarm.name))


if __name__ == "__main__":
    main()
