"""Benchmark reports: printed, and with `--write` also stored in a section of a page in docs/reference.

A section lies between two markers that name its command; the surrounding text is not generated. It starts
with the date and machine, followed by tables and charts. An interrupted command writes nothing.
A benchmark without a section has no `--write` option, and only prints.
"""

import argparse
import io
import os
import platform
import re
import sys
import threading
from datetime import UTC, datetime
from pathlib import Path
from types import TracebackType
from typing import Self

from swarmpy.lab import interrupts
from tests import charts
from tests.bench.results import Figures

REFERENCE = Path(__file__).resolve().parents[1] / "docs/reference"
PERFORMANCE, RELIABILITY = REFERENCE / "performance.md", REFERENCE / "reliability.md"
BEGIN, END = "<!-- written by `python -m {} --write`: begin -->", "<!-- end -->"
CHART = re.compile(r"\]\((charts/.*?)\)")
RELEASE_HEADING = re.compile(r" swarmpy \d+\.\d+\.\d+ ")
"""The heading of the column that `--release` adds to a table."""
LOAD_SAMPLE_INTERVAL = 5.0
"""Seconds between samples of the load average."""


def add_write_option(parser: argparse.ArgumentParser) -> None:
    """Add the `--write` option to `parser`."""
    parser.add_argument("--write", action="store_true", help="put tables and charts into docs/reference")


def write(page: Path, command: str, text: str) -> None:
    """Replace the command's section of `page` and delete unused charts. Raises ValueError if a marker is
    missing.
    """
    before, old, after = _split_page(page, command)
    page.write_text(f"{before}\n{_without_releases(text.strip())}\n{after}")
    for gone in set(CHART.findall(old)) - set(CHART.findall(text)):
        (page.parent / gone).unlink(missing_ok=True)


def has_section(page: Path, command: str) -> bool:
    """Return whether `page` has a section for the command."""
    return BEGIN.format(command) in page.read_text()


def _without_releases(text: str) -> str:
    """Remove the table columns of earlier releases, because the docs describe only this version."""
    paragraphs = []
    for paragraph in text.split("\n\n"):
        rows = [line.split("|") for line in paragraph.split("\n")]
        releases = {column for column, heading in enumerate(rows[0]) if RELEASE_HEADING.fullmatch(heading)}
        lines = ["|".join(cell for column, cell in enumerate(row) if column not in releases) for row in rows]
        paragraphs.append("\n".join(lines))
    return "\n\n".join(paragraphs)


def _split_page(page: Path, command: str) -> tuple[str, str, str]:
    """Split `page` into the text before, inside and after the section. The markers belong to the outer
    parts.
    """
    begin = BEGIN.format(command)
    before, found, rest = page.read_text().partition(begin)
    old, end, after = rest.partition(END)
    if not (found and end):
        raise ValueError(f"{page.name} has no section between {begin} and {END}")
    return before + begin, old, end + after


class Report:
    """A context manager around a benchmark that prints the report on exit and optionally writes it.

    SIGTERM and SIGINT raise KeyboardInterrupt, even in a background job that inherited an ignored SIGINT, so
    that cleanup runs. The program then exits.
    """

    def __init__(
        self, command: str, *, write: bool = False, page: Path = PERFORMANCE, section: str = ""
    ) -> None:
        """`section` has the options that follow the command in the marker, if it writes several."""
        self._marker = f"{command} {section}".strip()
        self._command, self._write, self._page = command, write, page
        self._parts: list[str] = []
        self._charts: dict[Path, str] = {}
        self._loads = [os.getloadavg()[0]]
        self._over = threading.Event()

    def __enter__(self) -> Self:
        if self._write:  # fail now rather than after an hour-long run
            charts.require()
            _split_page(self._page, self._marker)
        interrupts.install_handlers()
        if isinstance(sys.stdout, io.TextIOWrapper):
            sys.stdout.reconfigure(line_buffering=True)  # show progress when redirected to a file
        threading.Thread(target=self._watch, daemon=True).start()
        return self

    def __exit__(self, kind: type[BaseException] | None, _: object, __: TracebackType | None) -> None:
        self._over.set()
        if kind is KeyboardInterrupt:
            raise SystemExit(130)  # the conventional exit status for SIGINT
        if kind is not None:
            return
        text = "\n\n".join([self._machine(), *self._parts])
        print(f"\n{text}", flush=True)
        if self._write:
            for path, drawn in self._charts.items():
                path.parent.mkdir(exist_ok=True)
                path.write_text(drawn)
            write(self._page, self._marker, text)

    def add(self, *lines: str) -> None:
        """Add a paragraph or table, unless `lines` is empty."""
        if lines:
            self._parts.append("\n".join(lines))

    def chart(self, name: str, title: str, figures: Figures, *panels: str) -> None:
        """Add a chart of the figures named "ROW: PANEL", if there are any; see `charts.draw`."""
        if self._write and any(what.endswith(f": {panel}") for what in figures for panel in panels):
            drawn = charts.draw(title, figures, panels)
            self._charts[self._page.parent / "charts" / f"{name}.svg"] = drawn
            self._parts.append(f"![{title}](charts/{name}.svg)")

    def _watch(self) -> None:
        while not self._over.wait(LOAD_SAMPLE_INTERVAL):
            self._loads.append(os.getloadavg()[0])

    def _machine(self) -> str:
        """Describe the date, command, machine and load average."""
        words = " ".join([self._command, *(word.rpartition("/")[2] for word in sys.argv[1:])])
        before, *meanwhile = [*self._loads, os.getloadavg()[0]]
        return (
            f"Measured on {datetime.now(UTC):%Y-%m-%d} with `python -m {words}`: Linux {platform.release()}, "
            f"{os.cpu_count()} cores, Python {platform.python_version()}, load average {before:.1f} before the run and "
            f"{sum(meanwhile) / len(meanwhile):.1f} during it."
        )
