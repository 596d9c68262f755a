"""What a bench measured, and the table of it.

What belongs here: samples and their medians. What does not: measuring, charts (tests/charts.py).
"""

from __future__ import annotations

import statistics

OURS = "swarmpy"
Figures = dict[str, dict[str, list[float]]]
"""By what was measured, "WHAT: OF IT (UNIT)", then by who."""


class Notes:
    """What was measured so far."""

    def __init__(self) -> None:
        self.figures: Figures = {}

    def add(self, what: str, who: str, value: float) -> None:
        """One more sample."""
        self.figures.setdefault(what, {}).setdefault(who, []).append(value)
        print(f"  {who:14} {what}: {number(value)}", flush=True)


def table(figures: Figures, beside: str = "") -> list[str]:
    """Lines of Markdown: medians, with the least and the most where there are several, and a column for each who.
    With `beside`, ours stands next to that one, and as a part of it."""
    everyone = dict.fromkeys(who for by in figures.values() for who in by)
    columns = (
        [beside, OURS, *(who for who in everyone if who not in (beside, OURS))] if beside else [*everyone]
    )
    heads = [*columns[:2], f"{OURS} / {beside}", *columns[2:]] if beside else columns
    lines = [f"| | {' | '.join(heads)} |", "|---" * (1 + len(heads)) + "|"]
    for what, by in figures.items():
        cells = [spread(by.get(who, ())) for who in columns]
        if beside:
            theirs, ours = by.get(beside), by.get(OURS)
            known = theirs and ours and statistics.median(theirs)
            cells.insert(2, f"{statistics.median(ours) / known:.2f}" if ours and known else "")
        lines.append(f"| {' | '.join([what, *cells])} |")
    return lines


def turned(figures: Figures) -> Figures:
    """What only we did, for a table with a row for each WHAT and a column for each OF IT."""
    found: Figures = {}
    for name, by in figures.items():
        what, _, of_it = name.rpartition(": ")
        found.setdefault(what, {})[of_it] = by[OURS]
    return found


def spread(values: list[float] | tuple[float, ...]) -> str:
    """The median, and between what the values lie."""
    if not values:
        return ""
    middle = number(statistics.median(values))
    return middle if len(values) == 1 else f"{middle} [{number(min(values))}–{number(max(values))}]"


def number(value: float) -> str:
    """Three digits that say something, or all before the point."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
