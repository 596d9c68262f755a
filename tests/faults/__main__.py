"""Fault injection in a lab of 3 managers and 2 workers, checked by external clients.

    python -m tests.faults --seed 1 --budget 1800             run all faults until the budget (s) is spent
    python -m tests.faults --rounds 2                         run every fault at least twice
    python -m tests.faults --only daemon --budget 600         cases or families whose name contains "daemon"
    python -m tests.faults --kills 200                        exactly 200 kills of daemons, Engines and nodes
    python -m tests.faults --only daemon-leader --kills 50    50 kills of one kind
    python -m tests.faults --underlay wireguard               over the WireGuard underlay
    python -m tests.faults --no-data                          without the database and the snapshots
    python -m tests.faults --results FILE --remaining         once each, the cases that FILE lacks
    python -m tests.faults --list                             list the cases
    python -m tests.faults --results FILE --write             append outcomes to FILE, and write a summary of
                                                              all of them to docs/reference/reliability.md

Requires root and a Docker Engine. Exits with 0 only if every case passed, and with 2 if a case could not run.
"""

import argparse
import math
import os
import random
import sys
import tempfile
import time
from collections.abc import Sequence
from itertools import chain, islice
from pathlib import Path

from tests import postgres
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.faults import report
from tests.faults.campaign import (
    Outcome,
    campaign,
    cases_for_kills,
    leftover_problems,
    missing_programs,
    prepared,
    problem_lines,
    rounds,
    shuffled_round,
)
from tests.faults.cases import CASES, Case
from tests.faults.harness import Harness
from tests.faults.recorder import PAUSE, Recorder
from tests.report import RELIABILITY, Report, add_write_option


def main() -> int:
    """Run the campaign."""
    asked = _parse_args()
    if asked.list:
        for case in CASES.values():
            print(f"{case.name:28} {case.family}{'; keeps all containers' if case.keeps else ''}")
        return 0
    rng = random.Random(asked.seed)
    try:
        chosen = (
            cases_for_kills(rng, asked.only, asked.kills) if asked.kills else shuffled_round(rng, asked.only)
        )
        earlier = report.load(asked.results) if asked.results else []
    except ValueError as error:
        print(error, file=sys.stderr)
        return 2
    if not chosen:
        print(f"no case's name or family holds {asked.only!r}; --list names them", file=sys.stderr)
        return 2
    if asked.remaining:
        done = {outcome.case for outcome in earlier}
        chosen = [case for case in dict.fromkeys(chosen) if case.name not in done]
    missing = {case.name: lack for case in chosen if (lack := missing_programs(case))}
    if asked.data and not postgres.installation():
        missing["the database"] = "postgresql is not installed: run tools/setup.sh test, or add --no-data"
    if missing:
        for name, lack in missing.items():
            print(f"NOTHING WAS SHOWN: {name}: {lack}", file=sys.stderr)
        return 2
    with Report("tests.faults", write=asked.write, page=RELIABILITY) as found:
        outcomes = _run(asked, rng, chosen) if chosen else []
        kept = earlier + outcomes
        print(report.details(kept))
        found.add(report.summary(kept))
    for line in problem_lines(outcomes):
        print(f"FAILED: {line}")
    return 1 if problem_lines(outcomes) else 0


def _parse_args() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m tests.faults",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--seed", type=int, default=1, help="of the order, the victims and the lengths")
    parser.add_argument("--budget", type=float, default=600, help="seconds (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=0, metavar="N", help="as long as N rounds take")
    parser.add_argument(
        "--kills", type=int, default=0, metavar="N", help="as long as it takes to kill N times"
    )
    parser.add_argument(
        "--only",
        nargs="+",
        action="extend",
        default=[],
        metavar="KIND",
        help="cases or families whose name holds one of these",
    )
    parser.add_argument("--underlay", choices=("plain", "wireguard"), default="plain", help="of the lab")
    parser.add_argument(
        "--no-data", dest="data", action="store_false", help="run no database and take no snapshots"
    )
    parser.add_argument("--no-snapshots", dest="snapshots", action="store_false", help="take no snapshots")
    parser.add_argument("--pause", type=float, default=PAUSE, help="seconds between an API client's requests")
    parser.add_argument("--list", action="store_true", help="name the cases")
    parser.add_argument(
        "--results", type=Path, help="append outcomes to this file; the table is of all it holds"
    )
    parser.add_argument("--remaining", action="store_true", help="once each, the cases that --results lacks")
    add_write_option(parser)
    parser.add_argument(
        "--logs", type=Path, default=Path(tempfile.gettempdir()) / f"swarmpy-faults-{os.getpid()}",
        help="where the daemons' logs of a failed case go (default: %(default)s)",
    )  # fmt: skip
    asked = parser.parse_args()
    asked.only = asked.only or [""]  # matches every case
    return asked


def _run(asked: argparse.Namespace, rng: random.Random, chosen: Sequence[Case]) -> list[Outcome]:
    started = time.monotonic()
    cases = chosen if asked.kills or asked.remaining else chain(chosen, rounds(rng, asked.only))
    if asked.rounds:
        cases = islice(cases, asked.rounds * len(chosen))
    budget = math.inf if asked.kills or asked.rounds else asked.budget

    def tell(line: str) -> None:
        print(f"[{time.monotonic() - started:6.1f}s] {line}", flush=True)

    outcomes: list[Outcome] = []
    with temporary_lab(f"faults-{os.getpid()}", underlay=asked.underlay) as lab:
        cluster = Cluster(lab)
        sockets = [
            Path(cluster.socket(manager, "SWARMPY_HOST").removeprefix("unix://"))
            for manager in cluster.managers
        ]
        recorder = Recorder(sockets, asked.seed, asked.pause)
        try:
            field = Harness(cluster, recorder, rng)
            with prepared(field, data=asked.data, snapshots=asked.snapshots) as features:
                recorder.begin()  # only now: busy daemons have priority over the Engines
                tell("the workload runs")
                for outcome in campaign(field, features, cases, budget=budget, logs=asked.logs, tell=tell):
                    outcomes.append(outcome)
                    if asked.results:
                        report.append(asked.results, outcome)
            if outcomes and not outcomes[-1].hopeless:
                outcomes[-1].problems += leftover_problems(field)
        finally:
            recorder.end()
    return outcomes


if __name__ == "__main__":
    sys.exit(main())
