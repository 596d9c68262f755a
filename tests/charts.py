"""SVG benchmark charts that are readable on both light and dark pages.

Each file has its own background and switches colors if the viewer prefers dark mode. GitHub and browsers
support that; other viewers show the light version.
"""

import importlib.util
import io
import itertools
import statistics
from collections.abc import Sequence
from typing import Any

from tests.bench.results import OURS, Figures, number

INK, PAPER, FAINT = "#1f2328", "#ffffff", "#d0d7de"
DARK = {INK: "#e6edf3", PAPER: "#0d1117", FAINT: "#3d444d"}
"""The dark mode replacement of each color. The series colors work on both backgrounds."""
COLOURS = {OURS: "#3b82d6", "Engines alone": "#8b949e"}
EXTRA_COLOURS = ("#e08a2c", "#3fa37c", "#b06fc9", "#c9a227", "#d1605e")
STYLE = {
    "svg.fonttype": "none", "svg.hashsalt": "swarmpy", "font.size": 9, "axes.edgecolor": FAINT, "text.color": INK,
    "axes.labelcolor": INK, "xtick.color": INK, "ytick.color": INK, "figure.facecolor": PAPER, "axes.facecolor": PAPER,
    "axes.spines.top": False, "axes.spines.right": False, "xtick.major.size": 0, "ytick.major.size": 0,
}  # fmt: skip
LABEL_STYLE: dict[str, Any] = {"textcoords": "offset points", "fontsize": 8}
"""Style of the value label next to a bar."""


def require() -> None:
    """Exit with installation instructions if matplotlib is missing."""
    if importlib.util.find_spec("matplotlib") is None:
        raise SystemExit("charts require matplotlib, which is not installed: run tools/setup.sh bench")


def draw(title: str, figures: Figures, panels: Sequence[str]) -> str:
    """Render the figures named "ROW: PANEL" as SVG, with the panels side by side.

    Bars show the median, minimum and maximum.
    """
    import matplotlib
    from matplotlib.figure import Figure

    chosen = [{what.removesuffix(f": {panel}"): by for what, by in figures.items() if what.endswith(f": {panel}")}
              for panel in panels]  # fmt: skip
    rows = list(dict.fromkeys(row for panel in chosen for row in panel))
    everyone = dict.fromkeys(who for panel in chosen for by in panel.values() for who in by)
    others = [who for who in everyone if who not in COLOURS]
    colours = dict(zip(others, itertools.cycle(EXTRA_COLOURS), strict=False)) | {
        who: one for who, one in COLOURS.items() if who in everyone
    }
    height = 0.9 + len(rows) * (0.12 + 0.17 * len(colours))
    with matplotlib.rc_context(STYLE):
        figure = Figure(figsize=(9.0, height), layout="constrained")
        figure.suptitle(title, x=0.01, ha="left", fontsize=11, fontweight="bold")
        axes = figure.subplots(1, len(panels), squeeze=False, sharey=True)[0]
        for ax, panel, found in zip(axes, panels, chosen, strict=True):
            _bars(ax, rows, found, colours)
            ax.set_title(panel, fontsize=9, loc="left")
        if len(colours) > 1:
            handles, labels = axes[0].get_legend_handles_labels()
            figure.legend(handles, labels, loc="outside lower left", ncols=len(colours), frameon=False)
        drawn = io.StringIO()
        figure.savefig(drawn, format="svg", metadata={"Date": None, "Creator": None})
    return _add_dark_mode(drawn.getvalue())


def _bars(
    ax: Any, rows: list[str], found: dict[str, dict[str, list[float]]], colours: dict[str, str]
) -> None:
    wide = 0.8 / len(colours)
    for place, (who, colour) in enumerate(colours.items()):
        at = [row + (place + 0.5) * wide - 0.4 for row in range(len(rows))]
        samples = [found.get(row, {}).get(who, []) for row in rows]
        middles = [statistics.median(some) if some else 0.0 for some in samples]
        ax.barh(at, middles, 0.9 * wide, color=colour, label=who)
        for y, some, middle in zip(at, samples, middles, strict=True):
            if some:
                ax.plot([min(some), max(some)], [y, y], color=INK, linewidth=0.8)
                ax.annotate(number(middle), (max(some), y), (3, 0), va="center", **LABEL_STYLE)
    ax.set_yticks(range(len(rows)), rows)
    ax.set_ylim(len(rows) - 0.5, -0.5)
    ax.set_xlim(0, 1.18 * ax.get_xlim()[1])
    ax.set_xticks([])
    ax.spines["bottom"].set_visible(False)


def _add_dark_mode(svg: str) -> str:
    """Add the dark mode styles to `svg`."""
    rules = "".join(f'[style*="{part}: {light}"]{{{part}:{dark}!important}}'
                    for light, dark in DARK.items() for part in ("fill", "stroke"))  # fmt: skip
    return svg.replace("</style>", f"@media(prefers-color-scheme:dark){{{rules}}}</style>", 1)
