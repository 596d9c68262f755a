"""Runs fault cases in sequence and checks the cluster's guarantees after each."""

import os
import random
import shutil
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab
from tests.e2e.cluster import wait_until
from tests.e2e.leftovers import assert_nothing_left
from tests.e2e.traffic import traffic, wait_for_response
from tests.faults import disks, paths, replicas, spikes, upgrades  # noqa: F401 - importing registers their cases
from tests.faults.cases import CASES, Case
from tests.faults.features import Feature, workload
from tests.faults.harness import (
    DATABASE,
    KEPT,
    MAX_DOWNTIME,
    PORT,
    WAIT_TIMEOUT,
    Containers,
    Harness,
)

RATE = 20.0
"""Requests per second sent to the published port during a case."""


class Outcome(msgspec.Struct, kw_only=True):
    """The result of one case. `figures` are in seconds."""

    case: str
    family: str
    date: str
    commit: str
    """The Git commit, with "-dirty" if there were local changes, or "-" if unknown."""
    load: float
    """The host's 1-minute load average at the end of the case."""
    patience: float
    """The largest timeout scale factor during the case; see swarmpy/lab/processes.py."""
    seconds: float
    problems: list[str]
    figures: dict[str, float] = {}
    counts: dict[str, int] = {}
    checked: dict[str, int] = {}
    """See `Harness.checked`."""
    underlay: str = "plain"
    acked: int = 0
    reads: int = 0
    keeps: bool = False
    """Whether the case must not restart, remove or create containers, or fail requests. The counts below are
    None if they were not checked.
    """
    restarts: int | None = None
    database_restarts: int | None = None
    requests: int | None = None
    """Those to the published port. The site's are in `checked`."""
    failed: int | None = None
    slowest: float = 0.0
    """Latency in seconds of the slowest request that did not time out."""
    hopeless: bool = False
    """The cluster did not recover or a client died, so no further case can run."""


def shuffled_round(rng: random.Random, only: Sequence[str]) -> list[Case]:
    """Return one shuffled round, with each case repeated by its weight. An exact name selects only that
    case.
    """
    chosen = [
        case for case in CASES.values()
        if any(word == case.name if word in CASES else word in case.name or word in case.family for word in only)
    ]  # fmt: skip
    cards = [item for item in chosen for _ in range(item.weight)]
    rng.shuffle(cards)
    return cards


def rounds(rng: random.Random, only: Sequence[str]) -> Iterator[Case]:
    """Yield rounds of cases indefinitely."""
    while True:
        yield from shuffled_round(rng, only)


def cases_for_kills(rng: random.Random, only: Sequence[str], kills: int) -> list[Case]:
    """Select cases that add up to exactly `kills` kills. Raises ValueError if that is impossible."""
    cards: list[Case] = []
    while kills:
        fitting = [entry for entry in shuffled_round(rng, only) if 0 < entry.kills <= kills]
        if not fitting:
            raise ValueError(f"{kills} more kills cannot be made of these cases")
        for item in fitting:
            if item.kills <= kills:
                cards.append(item)
                kills -= item.kills
    return cards


def missing_programs(case: Case) -> str:
    """Return a message naming the programs that the case needs and this host lacks, or ""."""
    missing = [name for name in case.needs if shutil.which(name) is None]
    return f"{' '.join(missing)} is not installed: apt-get install {' '.join(missing)}" if missing else ""


def run_case(case: Case, field: Harness, features: Sequence[Feature]) -> Outcome:
    """Run one case on a healthy cluster and check the result."""
    field.begin()
    field.recorder.forget()
    started, reads = time.monotonic(), field.recorder.reads()
    problems: list[str] = []
    database = field.containers([DATABASE])
    restarts, database_restarts, load, hopeless = None, None, None, False
    try:
        with ExitStack() as clients:
            if case.keeps:
                load = clients.enter_context(traffic(field.cluster, *targets(field), rate=RATE))
            for feature in features:
                clients.enter_context(feature.during(serves=case.serves))
            case.play(field)
            field.figures["whole again"] = field.await_whole()
            for feature in features:
                feature.await_recovery()
        after = field.containers(KEPT)
        restarts, database_restarts = ended(field.before, after), ended(database, after)
        if case.keeps and field.away <= MAX_DOWNTIME and after != field.before:
            problems.append(f"{restarts} containers ended, and {ended(after, field.before)} started")
        if case.keeps_database and database_restarts:
            problems.append("the database was restarted")
        for feature in features:
            feature.check()
    except Exception as error:  # any error becomes the case's result
        problems.append(f"{type(error).__name__}: {error}")
        traceback.print_exc()
        hopeless = not recover(field)
        problems += ["the cluster did not come back"] * hopeless
    problems += field.problems + field.recorder.problems()
    if dead := field.recorder.dead():
        problems.append(f"clients ended for good: {', '.join(dead)}")
    result = load.result if load is not None else {}
    if case.keeps:
        problems += request_problems(result)
    return Outcome(
        case=case.name, family=case.family, date=f"{datetime.now(UTC):%Y-%m-%d}", commit=commit(),
        load=os.getloadavg()[0], patience=field.recorder.timeout, seconds=time.monotonic() - started,
        problems=problems, figures=dict(field.figures), counts=dict(field.counts), acked=field.recorder.acked(),
        checked=dict(field.checked), underlay=field.lab.underlay, database_restarts=database_restarts,
        reads=field.recorder.reads() - reads, keeps=case.keeps, restarts=restarts, requests=result.get("sent"),
        failed=result.get("failed"), slowest=result.get("slowest", 0.0), hopeless=hopeless or bool(dead),
    )  # fmt: skip


def commit() -> str:
    """Return the current Git commit, or "-" if it is unknown."""
    command = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty", "--exclude=*"]
    with suppress(OSError, subprocess.CalledProcessError):
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    return "-"


def request_problems(result: dict[str, Any]) -> list[str]:
    """Return the problems in a load generator's result."""
    if not result.get("sent"):
        return ["no request was sent" if result else "nobody knows what came of the requests"]
    return [f"{result['failed']} requests failed: {result['failures'][:3]}"] if result["failed"] else []


def targets(field: Harness) -> list[str]:
    """Return the published port's address on every node."""
    return [f"{field.lab.node(name).address}:{PORT}" for name in field.members]


def ended(before: Containers, after: Containers) -> int:
    """Count the containers of `before` that were stopped or restarted."""
    return sum(len(before[name].items() - after[name].items()) for name in before)


def recover(field: Harness) -> bool:
    """Undo the faults of an aborted case. Return whether the cluster is healthy again."""
    try:
        for name in field.members:
            for what in nodes.PROGRAMS:
                with suppress(LabError):  # not running
                    labs.thaw(field.lab, field.lab.node(name), what)
        field.heal()
        field.cluster.start_all()
        wait_until(field.whole, 2 * WAIT_TIMEOUT, "the cluster is whole again")
    except Exception:
        traceback.print_exc()
        return False
    return True


def campaign(
    field: Harness,
    features: Sequence[Feature],
    cases: Iterable[Case],
    *,
    budget: float,
    logs: Path,
    tell: Callable[[str], None],
) -> Iterator[Outcome]:
    """Run `cases` until `budget` seconds have passed or the cluster fails to recover."""
    end = time.monotonic() + budget
    for case in cases:
        if time.monotonic() > end:
            return
        outcome = run_case(case, field, features)
        tell(describe(outcome))
        yield outcome
        if outcome.problems:
            save_logs(field.lab, logs / f"{case.name}-{time.strftime('%H%M%S')}")
        if outcome.hopeless:
            tell("THE CAMPAIGN ENDS HERE: no case can follow that one")
            return


@contextmanager
def prepared(field: Harness, *, data: bool, snapshots: bool = True) -> Iterator[list[Feature]]:
    """Create the monitored services and the features' `workload`, and wait until they respond."""
    with workload(field, data=data, snapshots=snapshots) as features:
        for target in targets(field):
            wait_for_response(field.cluster, "c1", target)
        yield features


def leftover_problems(field: Harness) -> list[str]:
    """Stop the clients, remove all services and networks, and return what the nodes then keep of them."""
    field.recorder.end()
    try:
        field.cluster.clean_up()
        assert_nothing_left(field.cluster, PORT)
    except AssertionError as error:
        return [f"after the removal of all services: {error}"]
    return []


def describe(outcome: Outcome) -> str:
    """Format an outcome for the log."""
    figures = ", ".join(f"{what} {seconds:.2f} s" for what, seconds in outcome.figures.items())
    line = f"{outcome.case}: {figures}; {outcome.acked} writes, {outcome.reads} reads"
    if outcome.keeps:
        line += f", {outcome.requests or 0} requests"
    line += f", restarts {outcome.restarts}, of the database {outcome.database_restarts}"
    line += "".join(f", {what} {number}" for what, number in outcome.checked.items())
    return line + "".join(f"\n    PROBLEM {text}" for text in outcome.problems)


def save_logs(lab: Lab, directory: Path) -> None:
    """Copy the daemon logs to `directory` for debugging."""
    directory.mkdir(parents=True, exist_ok=True)
    for node in lab.members:
        log = nodes.log_path(lab, node, "daemon")
        if log.exists():
            shutil.copy(log, directory / f"{node.name}.log")
    print(f"    the daemons' logs are in {directory}", file=sys.stderr, flush=True)


def problem_lines(outcomes: Sequence[Outcome]) -> list[str]:
    """Return all problems, each prefixed with its case name."""
    return [f"{outcome.case}: {text}" for outcome in outcomes for text in outcome.problems]
