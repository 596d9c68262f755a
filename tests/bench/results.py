"""Benchmark samples and their Markdown tables."""

import statistics

OURS = "swarmpy"
Figures = dict[str, dict[str, list[float]]]
"""Samples by label, in the form "CASE: METRIC (UNIT)", then by implementation."""


class Samples:
    """Collects benchmark samples."""

    def __init__(self) -> None:
        self.figures: Figures = {}

    def add(self, what: str, who: str, value: float) -> None:
        """Record and print a sample."""
        self.figures.setdefault(what, {}).setdefault(who, []).append(value)
        print(f"  {who:14} {what}: {number(value)}", flush=True)


def table(figures: Figures, beside: str = "") -> list[str]:
    """Return a Markdown table of medians and ranges, with one column per implementation.

    With `beside`, that implementation comes first, followed by swarmpy and their ratio.
    """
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


def pivot(figures: Figures) -> Figures:
    """Pivot swarmpy's figures into one row per case and one column per metric."""
    found: Figures = {}
    for name, by in figures.items():
        what, _, of_it = name.rpartition(": ")
        found.setdefault(what, {})[of_it] = by[OURS]
    return found


def spread(values: list[float] | tuple[float, ...]) -> str:
    """Format the median and range of `values`."""
    if not values:
        return ""
    middle = number(statistics.median(values))
    return middle if len(values) == 1 else f"{middle} [{number(min(values))}–{number(max(values))}]"


def number(value: float) -> str:
    """Format `value` with three significant digits, or as an integer from 100 up."""
    return f"{value:,.0f}" if abs(value) >= 100 else f"{value:.3g}"
