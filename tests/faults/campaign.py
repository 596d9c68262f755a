"""Playing cases one after the other, and judging the cluster after each.

What belongs here: the order of things, and what is owed after every case. What does not: the cases, the table.
"""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
import time
import traceback
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import nullcontext, suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import msgspec

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab
from tests.e2e.cluster import wait_until
from tests.e2e.traffic import traffic, wait_for_response
from tests.faults import disks, upgrades  # noqa: F401 - their cases register themselves
from tests.faults.cases import CASES, Case
from tests.faults.harness import LONGEST, PATIENCE, PORT, Containers, Field

RATE = 20.0
"""Requests a second to the published port, meanwhile."""


class Outcome(msgspec.Struct, kw_only=True):
    """What came of one case. `figures` in seconds."""

    case: str
    family: str
    date: str
    commit: str
    """What was checked out, with "-dirty" where files differed from it; "-" where nobody knows."""
    load: float
    """The machine's load average at the end, over a minute."""
    patience: float
    """How many times longer than usual everything might take, at most: swarmpy/lab/processes.py."""
    seconds: float
    problems: list[str]
    figures: dict[str, float] = {}
    counts: dict[str, int] = {}
    acked: int = 0
    reads: int = 0
    keeps: bool = False
    """No container may be restarted, removed or made, and no request may fail. How many were and did is judged where
    that was seen: None means that it was not."""
    restarts: int | None = None
    requests: int | None = None
    failed: int | None = None
    slowest: float = 0.0
    """Seconds until the last of the answers that came in time."""
    hopeless: bool = False
    """The cluster did not come back, or a client is dead: no case can follow."""


def deck(rng: random.Random, only: Sequence[str]) -> list[Case]:
    """One round: the chosen cases as often as they weigh, shuffled. A word that names a case means that one only."""
    chosen = [
        case for case in CASES.values()
        if any(word == case.name if word in CASES else word in case.name or word in case.family for word in only)
    ]  # fmt: skip
    cards = [item for item in chosen for _ in range(item.weight)]
    rng.shuffle(cards)
    return cards


def rounds(rng: random.Random, only: Sequence[str]) -> Iterator[Case]:
    """One deck after the other, for ever."""
    while True:
        yield from deck(rng, only)


def killing(rng: random.Random, only: Sequence[str], kills: int) -> list[Case]:
    """Of the chosen cases as many as make exactly so many kills. Raises ValueError where that cannot be."""
    cards: list[Case] = []
    while kills:
        fitting = [entry for entry in deck(rng, only) if 0 < entry.kills <= kills]
        if not fitting:
            raise ValueError(f"{kills} more kills cannot be made of these cases")
        for item in fitting:
            if item.kills <= kills:
                cards.append(item)
                kills -= item.kills
    return cards


def lacks(case: Case) -> str:
    """What this machine misses for the case, as a sentence; "" for nothing."""
    missing = [name for name in case.needs if shutil.which(name) is None]
    return f"{' '.join(missing)} is not installed: apt-get install {' '.join(missing)}" if missing else ""


def play(case: Case, field: Field) -> Outcome:
    """Play one case on a whole cluster, and judge."""
    field.begin()
    field.recorder.forget()
    started, reads = time.monotonic(), field.recorder.reads()
    problems: list[str] = []
    before = field.containers() if case.keeps else {}
    restarts, load, hopeless = None, None, False
    try:
        with traffic(field.cluster, *targets(field), rate=RATE) if case.keeps else nullcontext() as load:
            case.play(field)
            field.figures["whole again"] = field.await_whole()
        if case.keeps:
            restarts = None if field.away > PATIENCE else differences(before, field.containers())
            if restarts:
                problems.append(f"{restarts} containers were restarted, removed or made")
    except Exception as error:  # whatever it is, it is what came of the case
        problems.append(f"{type(error).__name__}: {error}")
        traceback.print_exc()
        hopeless = not rescue(field)
        problems += ["the cluster did not come back"] * hopeless
    problems += field.problems + field.recorder.problems()
    if dead := field.recorder.dead():
        problems.append(f"clients ended for good: {', '.join(dead)}")
    result = load.result if load is not None else {}
    if case.keeps:
        problems += unanswered(result)
    return Outcome(
        case=case.name, family=case.family, date=f"{datetime.now(UTC):%Y-%m-%d}", commit=commit(),
        load=os.getloadavg()[0], patience=field.recorder.timeout, seconds=time.monotonic() - started,
        problems=problems, figures=dict(field.figures), counts=dict(field.counts), acked=field.recorder.acked(),
        reads=field.recorder.reads() - reads, keeps=case.keeps, restarts=restarts, requests=result.get("sent"),
        failed=result.get("failed"), slowest=result.get("slowest", 0.0), hopeless=hopeless or bool(dead),
    )  # fmt: skip


def commit() -> str:
    """What is checked out here; "-" where git does not say."""
    command = ["git", "-C", str(Path(__file__).parent), "describe", "--always", "--dirty", "--exclude=*"]
    with suppress(OSError, subprocess.CalledProcessError):
        return subprocess.run(command, check=True, capture_output=True, text=True).stdout.strip()
    return "-"


def unanswered(result: dict[str, Any]) -> list[str]:
    """What is wrong with the requests of a load generator."""
    if not result.get("sent"):
        return ["no request was sent" if result else "nobody knows what came of the requests"]
    return [f"{result['failed']} requests failed: {result['failures'][:3]}"] if result["failed"] else []


def targets(field: Field) -> list[str]:
    """The published port on every node."""
    return [f"{field.lab.node(name).address}:{PORT}" for name in field.members]


def differences(before: Containers, after: Containers) -> int:
    """How many containers are not what they were."""
    return sum(len(set(before[name].items()) ^ set(after[name].items())) for name in before)


def rescue(field: Field) -> bool:
    """After a case that broke off: mend what it left broken. Whether the cluster is whole again."""
    try:
        for name in field.members:
            for what in nodes.PROGRAMS:
                with suppress(LabError):  # it does not run
                    labs.thaw(field.lab, field.lab.node(name), what)
        field.heal()
        field.cluster.start_all()
        wait_until(field.whole, 2 * LONGEST, "the cluster is whole again")
    except Exception:
        traceback.print_exc()
        return False
    return True


def campaign(
    field: Field, cases: Iterable[Case], *, budget: float, logs: Path, tell: Callable[[str], None]
) -> Iterator[Outcome]:
    """These cases, until the budget (seconds) is spent, or one is hopeless."""
    begin(field)
    end = time.monotonic() + budget
    for case in cases:
        if time.monotonic() > end:
            return
        outcome = play(case, field)
        tell(describe(outcome))
        yield outcome
        if outcome.problems:
            keep_logs(field.lab, logs / f"{case.name}-{time.strftime('%H%M%S')}")
        if outcome.hopeless:
            tell("THE CAMPAIGN ENDS HERE: no case can follow that one")
            return


def begin(field: Field) -> None:
    """Make the services that cases watch, and see them served."""
    field.prepare()
    for target in targets(field):
        wait_for_response(field.cluster, "c1", target)


def describe(outcome: Outcome) -> str:
    """One line for the log."""
    figures = ", ".join(f"{what} {seconds:.2f} s" for what, seconds in outcome.figures.items())
    line = f"{outcome.case}: {figures}; {outcome.acked} writes, {outcome.reads} reads"
    if outcome.keeps:
        line += f", {outcome.requests or 0} requests"
        line += "; containers were not judged" * (outcome.restarts is None)
    return line + "".join(f"\n    PROBLEM {text}" for text in outcome.problems)


def keep_logs(lab: Lab, directory: Path) -> None:
    """The daemons' logs, for whoever looks for the cause."""
    directory.mkdir(parents=True, exist_ok=True)
    for node in lab.members:
        log = nodes.log_path(lab, node, "daemon")
        if log.exists():
            shutil.copy(log, directory / f"{node.name}.log")
    print(f"    the daemons' logs are in {directory}", file=sys.stderr, flush=True)


def named(outcomes: Sequence[Outcome]) -> list[str]:
    """All problems, each with its case."""
    return [f"{outcome.case}: {text}" for outcome in outcomes for text in outcome.problems]
