"""Progress lines, which are redrawn in place on a terminal, and progress bars."""

import os
import sys
import time
import unicodedata
from collections.abc import Callable
from typing import TextIO

from swarmpy.cli.format.human import escape_control, escape_message
from swarmpy.cli.format.output import warn

POLL_INTERVAL = 0.2
SILENCE = 10.0
"""Seconds without a line after which a log gets one about a step that is still under way."""
MAX_PROGRESS_BARS = 20
DEFAULT_COLUMNS = 80
BAR_WIDTH = 50


class ProgressWriter:
    """Writes progress lines identified by key. Set `plain` when the output is not a terminal.

    A line that wraps cannot be redrawn in place, so its full text is printed once, above the progress lines.
    """

    def __init__(self, stream: TextIO, *, plain: bool) -> None:
        self._stream = stream
        self._plain = plain
        self._rows: dict[str, str] = {}
        self._last_output: dict[str, str] = {}
        self._printed_in_full: set[str] = set()
        self._silent_since: dict[str, float] = {}

    def update_step(self, key: str, text: str) -> None:
        """Set the line for `key` to a step that will pass. A log gets it only after SILENCE."""
        now = time.monotonic()
        if not self._plain or now >= self._silent_since.setdefault(key, now) + SILENCE:
            before = self._last_output.get(key)
            self.update_line(key, text)
            if self._last_output.get(key) != before:
                self._silent_since[key] = now

    def end_steps(self, key: str, text: str) -> None:
        """Set the last line for `key`, if an earlier one was shown."""
        if not self._plain or key in self._last_output:
            self.update_line(key, text)

    def update_line(self, key: str, text: str, progress_bar: str = "") -> None:
        """Set the line for `key`, skipping the write if it is unchanged."""
        display = escape_control(f"{key}: {text}".replace("\n", " ").replace("\t", " "))
        full_line = display + progress_bar
        if self._last_output.get(key) == full_line or (self._plain and progress_bar):
            return  # progress bars are only drawn on a terminal
        self._last_output[key] = full_line
        if self._plain:
            self.print_line(display)
            return
        row = _fit(full_line, self._columns() - 1)
        if row != full_line and not progress_bar and text not in self._printed_in_full:
            self._printed_in_full.add(text)
            self._above_rows(self.print_line, display)
        if key in self._rows:
            up = len(self._rows) - list(self._rows).index(key)
            self._stream.write(f"\x1b[{up}A\x1b[2K\r{row}\n")
            if up > 1:
                self._stream.write(f"\x1b[{up - 1}B")
        else:
            self._stream.write(f"\x1b[2K\r{row}\n")
        self._rows[key] = row
        self._stream.flush()

    def report(self, text: str) -> None:
        """Print to stderr, even with --quiet, without disturbing the progress lines."""
        self._above_rows(warn, text)

    def _above_rows(self, write: Callable[[str], None], text: str) -> None:
        if self._rows:
            self._stream.write(f"\x1b[{len(self._rows)}A\r\x1b[J")
            self._stream.flush()
        write(text)
        for row in self._rows.values():
            self.print_line(row)

    def _columns(self) -> int:
        try:
            return os.get_terminal_size(self._stream.fileno()).columns or DEFAULT_COLUMNS
        except OSError:
            return DEFAULT_COLUMNS

    def print_line(self, text: str) -> None:
        """Print a line below the progress lines."""
        self._stream.write(escape_message(text) + "\n")
        self._stream.flush()


class QuietProgressWriter(ProgressWriter):
    """Discards all progress output (--quiet)."""

    def __init__(self) -> None:
        super().__init__(sys.stdout, plain=True)

    def update_line(self, key: str, text: str, progress_bar: str = "") -> None:
        """Discard the update."""

    def print_line(self, text: str) -> None:
        """Discard the line."""


def _fit(line: str, columns: int) -> str:
    """Shorten a line to `columns` terminal cells."""
    used = 0
    for index, char in enumerate(line):
        used += 2 if unicodedata.east_asian_width(char) in "WF" else 1
        if used > columns:
            return line[: max(index - 1, 0)] + "…"
    return line


def render_bar(step: int, total: int) -> str:
    """Render a progress bar that is 50 characters wide."""
    filled = BAR_WIDTH * step // total
    head = ">" if filled < BAR_WIDTH else ""
    return f"[{'=' * filled}{head}{' ' * (BAR_WIDTH - filled - len(head))}]"
