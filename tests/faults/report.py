"""Statistics and the Markdown table for a fault campaign."""

from __future__ import annotations

import math
import statistics
from collections import Counter
from collections.abc import Iterable, Sequence
from pathlib import Path

import msgspec

from tests.bench.results import OURS, Figures
from tests.faults.campaign import Outcome

FAILOVER, ELSEWHERE, DAEMONS = "next write", "replicas elsewhere", "daemons killed"
FAILOVERS = ("daemon-leader", "daemon-leader-and-workers", "node-leader")
LOSSES = ("node-leader", "node-follower", "node-worker")
HISTOGRAM_BUCKETS = (0.25, 0.5, 0.75, 1.0, 1.5, 2.0, 3.0, 5.0, 10.0, math.inf)
"""Upper bounds of the failover histogram buckets, in seconds."""
MAX_BAR_WIDTH = 40
"""Width of the longest bar, in characters."""
CONTRADICTIONS = ("was acknowledged", "was read", "which nobody wrote", "and is not there", "and is there")
"""Matches the problems reported by the consistency checkers in registers.py."""
RECOVERED = {FAILOVER: FAILOVERS, ELSEWHERE: LOSSES}
"""The figures to chart, and the cases they come from."""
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
    """Return the display name of a timing in tables and charts."""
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


def table(outcomes: Sequence[Outcome]) -> str:
    """Return the whole report section as Markdown."""
    by_case: dict[str, list[Outcome]] = {}
    for outcome in sorted(outcomes, key=lambda item: (item.family, item.case)):
        by_case.setdefault(outcome.case, []).append(outcome)
    lines = [
        "| Fault | Case | Runs | Writes acknowledged | Reads | Next write (s) | Recovery (s) | Containers restarted "
        "| Database restarts | Site requests | Failed | Problems |",
        "|---|---|---|---|---|---|---|---|---|---|---|---|",
    ]
    for name, all_of_it in by_case.items():
        cells = [
            all_of_it[0].family,
            f"`{name}`",
            f"{len(all_of_it)}",
            f"{sum(item.acked for item in all_of_it):,}",
            f"{sum(item.reads for item in all_of_it):,}",
            _figures(all_of_it, FAILOVER),
            _figures(all_of_it, "whole again"),
            _sum_known(item.restarts for item in all_of_it),
            _sum_known(item.database_restarts for item in all_of_it),
            _sum_known(item.checked.get("https") for item in all_of_it),
            _sum_known(item.checked.get("https failed") for item in all_of_it),
            f"{sum(bool(item.problems) for item in all_of_it)}",
        ]
        lines.append("| " + " | ".join(cells) + " |")
    parts = [_runs(outcomes), "", *lines, "", *_totals(outcomes), ""]
    return "\n".join([*parts, *_histogram(outcomes), *_others(by_case.values())])


def _runs(outcomes: Sequence[Outcome]) -> str:
    """Describe the dates, commits and host load of the outcomes, which may come from many runs."""
    days, loads = sorted({outcome.date for outcome in outcomes}), sorted(outcome.load for outcome in outcomes)
    commits = ", ".join(dict.fromkeys(outcome.commit for outcome in outcomes))
    slow = [outcome.patience for outcome in outcomes if outcome.patience != 1]
    longer = ""
    if slow:
        longer = f" In {len(slow)} of them the machine was slow, and deadlines were up to {max(slow):.1f} times as long."
    when = f"on {days[0]}" if len(days) == 1 else f"from {days[0]} to {days[-1]}"
    return (
        f"The {len(outcomes)} cases below ran {when}, at load averages of {loads[0]:.1f} to "
        f"{loads[-1]:.1f}, with commit {commits}.{longer}"
    )


def _sum_known(values: Iterable[int | None]) -> str:
    """Format the sum and the number of unknown values."""
    seen = list(values)
    known = [item for item in seen if item is not None]
    missing = len(seen) - len(known)
    return (f"{sum(known):,}" if known else "–") + (f" ({missing} not checked)" if missing else "")


def recoveries(outcomes: Sequence[Outcome]) -> Figures:
    """Return the recovery times after kills, for a chart."""
    found: Figures = {}
    for outcome in outcomes:
        for what, cases in RECOVERED.items():
            if outcome.case in cases and what in outcome.figures:
                row = f"{outcome.case}: {label(what)} (s)"
                found.setdefault(row, {}).setdefault(OURS, []).append(outcome.figures[what])
    return found


def _figures(outcomes: Iterable[Outcome], what: str) -> str:
    values = [outcome.figures[what] for outcome in outcomes if what in outcome.figures]
    return spread(values) if values else "–"


def _totals(outcomes: Sequence[Outcome]) -> list[str]:
    counts: dict[str, int] = {}
    for outcome in outcomes:
        for what, number in outcome.counts.items():
            counts[what] = counts.get(what, 0) + number
    keeping = [item for item in outcomes if item.keeps]
    kept = [item for item in keeping if item.restarts is not None]
    killed = sum(item.counts.get(DAEMONS, 0) for item in kept)
    done = ", ".join(f"{what} {number}" for what, number in sorted(counts.items()))
    said = [text for item in outcomes for text in item.problems]
    contradictions = sum(any(words in text for words in CONTRADICTIONS) for text in said)
    return [
        f"- Total: {len(outcomes)} cases in {sum(item.seconds for item in outcomes) / 60:.0f} minutes, "
        f"{sum(bool(item.problems) for item in outcomes)} with a problem. Faults injected: {done}.",
        f"- {sum(item.acked for item in outcomes):,} acknowledged writes and "
        f"{sum(item.reads for item in outcomes):,} reads: {contradictions} were lost, stale or never written.",
        f"- {sum(item.restarts or 0 for item in kept)} containers affected by {killed} daemon kills and by "
        f"{sum(not item.counts.get(DAEMONS) for item in kept)} other cases that must not affect any. In "
        f"these, {sum(item.failed or 0 for item in keeping):,} of {sum(item.requests or 0 for item in keeping):,} "
        f"requests to the published port failed. Cases that were aborted: {len(keeping) - len(kept)}.",
        *_features(outcomes),
        *_combined(outcomes, FAILOVER, FAILOVERS, "Failover, {} kills of the leader's daemon or machine"),
        *_combined(outcomes, ELSEWHERE, LOSSES, "Tasks rescheduled, {} machine kills"),
    ]


def _features(outcomes: Sequence[Outcome]) -> list[str]:
    """Format how much of each feature was checked. What failed is among the table's problems."""
    total = sum((Counter(item.checked) for item in outcomes), Counter(
        wireguard=sum(item.underlay == "wireguard" for item in outcomes)
    ))  # fmt: skip
    return [f"- {line.format_map(total)}" for key, line in FEATURE_LINES.items() if total[key]]


def _histogram(outcomes: Sequence[Outcome]) -> list[str]:
    """Format the distribution of failover times."""
    values = _values(outcomes, FAILOVER, FAILOVERS)
    if not values:
        return []
    counts = dict.fromkeys(HISTOGRAM_BUCKETS, 0)
    for value in values:
        counts[next(step for step in HISTOGRAM_BUCKETS if value <= step)] += 1
    last = max(step for step, count in counts.items() if count)
    lines = ["| Failover time up to | Leader kills | |", "|---|---|---|"]
    for step, count in counts.items():
        bar = "█" * math.ceil(MAX_BAR_WIDTH * count / max(counts.values()))
        if step <= last:
            lines.append(f"| {'no limit' if step == math.inf else f'{step:g} s'} | {count} | {bar} |")
    return [*lines, ""]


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
        for what in sorted({name for item in group for name in item.figures} - {FAILOVER, "whole again"})
    ]
    return ["Other timings (median / maximum):", "", *lines] if lines else []
