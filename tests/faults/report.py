"""Statistics and Markdown tables for a fault campaign."""

import math
import statistics
from collections import Counter
from collections.abc import Iterable, Sequence
from itertools import groupby
from pathlib import Path

import msgspec

from tests.faults.campaign import Outcome

FAILOVER, ELSEWHERE, DAEMONS = "next write", "replicas elsewhere", "daemons killed"
RECOVERY = "whole again"
CHECK_HEADINGS = "Containers restarted | Database restarts | Site requests | Failed | Problems"
FAILOVERS = ("daemon-leader", "daemon-leader-and-workers", "node-leader")
LOSSES = ("node-leader", "node-follower", "node-worker")
CONTRADICTIONS = ("was acknowledged", "was read", "which nobody wrote", "and is not there", "and is there")
"""Matches the problems reported by the consistency checkers in registers.py."""
LABELS = {
    ELSEWHERE: "tasks rescheduled",
    "mended to recovery": "disk repaired to recovery",
    "room to recovery": "space freed to recovery",
    "from starting them to the first write": "restart to first write",
    "first write after the cables are mended": "partition healed to first write",
}
"""Display names for keys of `Outcome.figures`. The keys themselves are stored in results files."""
FEATURE_LINES = {
    "https": "HTTPS requests through a route: {https:,}.",
    "tokens": "Tokens acknowledged: {tokens:,}; revoked: {revocations:,}.",
    "rows": "Database rows acknowledged: {rows:,}. Cases that hit the database's node: {database faults}.",
    "snapshots": "Snapshots during the cases: {snapshots:,}, of which {complete snapshots:,} were complete.",
    "wireguard": "Cases over the WireGuard underlay: {wireguard}.",
}
"""Lines for the sums of `Outcome.checked`, each shown if its key's sum is not zero."""


def label(key: str) -> str:
    """Return the display name of a timing."""
    return LABELS.get(key, key)


def load(path: Path) -> list[Outcome]:
    """Load outcomes of earlier runs, one per line. Raises ValueError if they lack current fields."""
    if not path.exists():
        return []
    try:
        return [msgspec.json.decode(line, type=Outcome) for line in path.read_bytes().splitlines()]
    except msgspec.ValidationError as error:
        raise ValueError(f"{path} is of an earlier campaign ({error}): name a new file") from error


def append(path: Path, outcome: Outcome) -> None:
    """Append an outcome to the results file."""
    with path.open("ab") as file:
        file.write(msgspec.json.encode(outcome) + b"\n")


def percentile(values: Sequence[float], share: float) -> float:
    """Return the nearest-rank percentile for the fraction `share`."""
    ranked = sorted(values)
    return ranked[max(0, math.ceil(share * len(ranked)) - 1)]


def spread(values: Sequence[float]) -> str:
    """Format the median and the maximum."""
    return f"{statistics.median(values):.2f} / {max(values):.2f}"


def summary(outcomes: Sequence[Outcome]) -> str:
    """Return the section for the docs: a row for each kind of fault, and the totals."""
    lines = [f"| Fault | Runs | Longest recovery (s) | {CHECK_HEADINGS} |", "|---" * 8 + "|"]
    for family, group in groupby(_in_order(outcomes), key=lambda item: item.family):
        runs = list(group)
        recoveries = [item.figures[RECOVERY] for item in runs if RECOVERY in item.figures]
        longest = f"{max(recoveries):.2f}" if recoveries else "–"
        lines.append(_row(family, f"{len(runs)}", longest, *_checks(runs)))
    return "\n".join([_runs(outcomes), "", *lines, "", *_totals(outcomes)])


def details(outcomes: Sequence[Outcome]) -> str:
    """Return what is only printed: a row for each case, the faults injected and all timings."""
    cases = [list(group) for _, group in groupby(_in_order(outcomes), key=lambda item: item.case)]
    lines = [
        f"| Fault | Case | Runs | Writes acknowledged | Reads | Next write (s) | Recovery (s) | {CHECK_HEADINGS} |",
        "|---" * 12 + "|",
    ]
    for runs in cases:
        cells = [
            runs[0].family,
            f"`{runs[0].case}`",
            f"{len(runs)}",
            f"{sum(item.acked for item in runs):,}",
            f"{sum(item.reads for item in runs):,}",
            _figures(runs, FAILOVER),
            _figures(runs, RECOVERY),
        ]
        lines.append(_row(*cells, *_checks(runs)))
    counts = sum((Counter(item.counts) for item in outcomes), Counter[str]())
    injected = ", ".join(f"{what} {number}" for what, number in sorted(counts.items()))
    totals = [
        f"- Faults injected: {injected}.",
        *_combined(outcomes, FAILOVER, FAILOVERS, "Failover, {} kills of the leader's daemon or machine"),
        *_combined(outcomes, ELSEWHERE, LOSSES, "Tasks rescheduled, {} machine kills"),
    ]
    return "\n".join([*lines, "", *totals, "", *_others(cases)])


def _in_order(outcomes: Sequence[Outcome]) -> list[Outcome]:
    return sorted(outcomes, key=lambda item: (item.family, item.case))


def _row(*cells: str) -> str:
    return f"| {' | '.join(cells)} |"


def _checks(runs: Sequence[Outcome]) -> list[str]:
    """Format the cells under `CHECK_HEADINGS`."""
    return [
        _sum_known(item.restarts for item in runs),
        _sum_known(item.database_restarts for item in runs),
        _sum_known(item.checked.get("https") for item in runs),
        _sum_known(item.checked.get("https failed") for item in runs),
        f"{sum(bool(item.problems) for item in runs)}",
    ]


def _runs(outcomes: Sequence[Outcome]) -> str:
    """Describe the dates and host load of the outcomes, which may come from many runs."""
    days, loads = sorted({outcome.date for outcome in outcomes}), sorted(outcome.load for outcome in outcomes)
    slow = [outcome.patience for outcome in outcomes if outcome.patience != 1]
    longer = ""
    if slow:
        longer = f" In {len(slow)} of them the machine was slow, and deadlines were up to {max(slow):.1f} times as long."
    when = f"on {days[0]}" if len(days) == 1 else f"from {days[0]} to {days[-1]}"
    return (
        f"The {len(outcomes)} cases below ran {when}, at load averages of {loads[0]:.1f} to "
        f"{loads[-1]:.1f}.{longer}"
    )


def _sum_known(values: Iterable[int | None]) -> str:
    """Format the sum and the number of unknown values."""
    seen = list(values)
    known = [item for item in seen if item is not None]
    missing = len(seen) - len(known)
    return (f"{sum(known):,}" if known else "–") + (f" ({missing} not checked)" if missing else "")


def _figures(outcomes: Iterable[Outcome], what: str) -> str:
    values = [outcome.figures[what] for outcome in outcomes if what in outcome.figures]
    return spread(values) if values else "–"


def _totals(outcomes: Sequence[Outcome]) -> list[str]:
    keeping = [item for item in outcomes if item.keeps]
    kept = [item for item in keeping if item.restarts is not None]
    killed = sum(item.counts.get(DAEMONS, 0) for item in kept)
    said = [text for item in outcomes for text in item.problems]
    contradictions = sum(any(words in text for words in CONTRADICTIONS) for text in said)
    return [
        f"- Total: {len(outcomes)} cases in {sum(item.seconds for item in outcomes) / 60:.0f} minutes, "
        f"{sum(bool(item.problems) for item in outcomes)} with a problem.",
        f"- {sum(item.acked for item in outcomes):,} acknowledged writes and "
        f"{sum(item.reads for item in outcomes):,} reads: {contradictions} were lost, stale or never written.",
        f"- {sum(item.restarts or 0 for item in kept)} containers affected by {killed} daemon kills and by "
        f"{sum(not item.counts.get(DAEMONS) for item in kept)} other cases that must not affect any. In "
        f"these, {sum(item.failed or 0 for item in keeping):,} of {sum(item.requests or 0 for item in keeping):,} "
        f"requests to the published port failed. Cases that were aborted: {len(keeping) - len(kept)}.",
        *_features(outcomes),
    ]


def _features(outcomes: Sequence[Outcome]) -> list[str]:
    """Format how much of each feature was checked. What failed is among the table's problems."""
    total = sum((Counter(item.checked) for item in outcomes), Counter(
        wireguard=sum(item.underlay == "wireguard" for item in outcomes)
    ))  # fmt: skip
    return [f"- {line.format_map(total)}" for key, line in FEATURE_LINES.items() if total[key]]


def _values(outcomes: Sequence[Outcome], what: str, cases: Sequence[str]) -> list[float]:
    return [
        outcome.figures[what] for outcome in outcomes if outcome.case in cases and what in outcome.figures
    ]


def _combined(outcomes: Sequence[Outcome], what: str, cases: Sequence[str], words: str) -> list[str]:
    """Format one line for a figure across several cases."""
    values = _values(outcomes, what, cases)
    if not values:
        return []
    most = f", p99 {percentile(values, 0.99):.2f} s" if len(values) >= 100 else ""
    return [
        f"- {words.format(len(values))}: p50 {statistics.median(values):.2f} s{most}, max {max(values):.2f} s."
    ]


def _others(groups: Iterable[Sequence[Outcome]]) -> list[str]:
    """Format the figures other than the two standard ones."""
    lines = [
        f"- `{group[0].case}`, {label(what)}: {_figures(group, what)} s"
        for group in groups
        for what in sorted({name for item in group for name in item.figures} - {FAILOVER, RECOVERY})
    ]
    return ["Other timings (median / maximum):", "", *lines] if lines else []
