"""All figures of docs/reference/performance.md, measured anew and written into it: one bench after the other.

    tools/setup.sh bench                             what it needs, once
    python -m tests.bench --list                     what it does, and how long that takes
    python -m tests.bench [--budget MINUTES]         all of it, or what fits into so many minutes      needs root
    python -m tests.bench --only raft --only dns     some of it
    python -m tests.bench --trial                    each as short as it goes, to see that it works; writes nothing

A bench that fails, or takes three times as long as it should, is named in the end, and its section stays as it was; only
beside_swarm writes what it has, and which cases failed. Ctrl-C lets the running one remove what it made.
What belongs here: which benches there are. What does not: measuring.
"""

from __future__ import annotations

import argparse
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.lab import interrupts

ONCE = ("--rounds", "1")


@dataclass(frozen=True, slots=True)
class Bench:
    """A module of this folder that can --write."""

    name: str
    minutes: float
    """What it takes on two cores."""
    about: str
    words: tuple[str, ...] = ()
    trial: tuple[str, ...] = ONCE
    """The words that make it short."""


BENCHES = (
    Bench("scheduler", 5, "how fast a leader decides, beside Docker Swarm's", trial=("--nodes", "50", *ONCE)),
    Bench("large_service", 3, "what the leader's turns cost, by the size of a service", trial=("--sizes", "1000")),
    Bench("large_cluster", 3, "100,000 tasks on 5,000 nodes, with three managers",
          trial=("--nodes", "100", "--replicas", "1000")),
    Bench("raft", 6, "the managers' log beside etcd's", trial=(*ONCE, "--seconds", "0.5")),
    Bench("raft_state", 3, "snapshots and restarts of a log with 100,000 tasks",
          trial=("--tasks", "20000", "--nodes", "100")),
    Bench("calls", 12, "what a call costs, beside Docker Swarm", ("--docker",), ("--docker", "--calls", "5", *ONCE)),
    Bench("beside_swarm", 42, "starts, scaling, updates, lost leaders and workers, idle nodes, beside Docker Swarm"),
    Bench("stacks", 10, "deploying 50 services, beside Docker Swarm", trial=("--services", "3", *ONCE)),
    Bench("cluster", 8, "how soon a cluster starts, heals, and sends requests elsewhere"),
    Bench("under_load", 15, "requests that fail while a cluster is changed", trial=("--requests", "500")),
    Bench("balancer", 2, "programming services, and opening a connection", trial=(*ONCE, "--connections", "500")),
    Bench("throughput", 2, "throughput and latency by virtual addresses and the mesh", trial=ONCE),
    Bench("adoption", 5, "1,000 containers on one node: programmed, adopted, changed", trial=(*ONCE, "--endpoints", "50")),
    Bench("idle_network", 2, "what a node's networks cost while nothing happens", trial=("--seconds", "2")),
    Bench("forwarding", 1, "how fast forwarding entries reach the kernel"),
    Bench("dns", 1, "answers of the name server beside others"),
)  # fmt: skip


def run(bench: Bench, *, trial: bool) -> str:
    """Run it to its end; what went wrong, or "". Raises KeyboardInterrupt when interrupted, once it has tidied up."""
    words = bench.trial if trial else (*bench.words, "--write")
    process = subprocess.Popen(
        [sys.executable, "-m", f"tests.bench.{bench.name}", *words], start_new_session=True
    )  # in a session of its own, so that an interrupt reaches it once, from here
    try:
        status = process.wait(60 * 3 * bench.minutes)
    except subprocess.TimeoutExpired:
        process.terminate()
        process.wait()
        return f"not done after {3 * bench.minutes:g} minutes"
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    return f"ended with status {status}; what it said is above" if status else ""


def chosen(only: list[str], budget: float) -> Iterator[Bench]:
    """Those that are asked for, as long as they fit."""
    end = time.monotonic() + 60 * budget
    for bench in BENCHES:
        if only and bench.name not in only:
            continue
        if time.monotonic() + 60 * bench.minutes > end:
            print(f"==== {bench.name}: left out, it would not fit into the budget", flush=True)
            continue
        yield bench


def main() -> int:
    """See the file's charter."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )  # fmt: skip
    parser.add_argument("--list", action="store_true", help="say what there is, and measure nothing")
    parser.add_argument("--only", action="append", choices=[bench.name for bench in BENCHES], default=[])
    parser.add_argument("--budget", type=float, default=float("inf"), metavar="MINUTES")
    parser.add_argument("--trial", action="store_true", help="each as short as it goes; writes nothing")
    options = parser.parse_args()
    if options.list:
        for bench in BENCHES:
            print(f"{bench.name:14} {bench.minutes:3g} min  {bench.about}")
        print(f"{'':14} {sum(bench.minutes for bench in BENCHES):3g} min in all")
        return 0
    interrupts.install_handlers()
    ended = {}
    for bench in chosen(options.only, options.budget):
        print(f"\n==== {bench.name}: {bench.about} (about {bench.minutes:g} minutes)", flush=True)
        started = time.monotonic()
        wrong = run(bench, trial=options.trial)
        ended[bench.name] = wrong
        minutes = (time.monotonic() - started) / 60
        print(f"==== {bench.name}: {wrong or 'done'} ({minutes:.1f} minutes)", flush=True)
    failed = {name: wrong for name, wrong in ended.items() if wrong}
    print(f"\n{len(ended) - len(failed)} of {len(ended)} benches did their work")
    for name, wrong in failed.items():
        print(f"FAILED: {name}: {wrong}")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
