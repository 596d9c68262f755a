"""Progress of volume transfers on stderr: one updating line on a terminal, otherwise occasional lines."""

import json
import sys
import time
from collections.abc import Iterator
from typing import Any, Self

from swarmpy.cli.format.human import escape_control, format_bytes
from swarmpy.client.api import ApiError, Client

TERMINAL_INTERVAL, LOG_INTERVAL = 0.2, 5.0
"""Minimum seconds between updates of the byte count."""


class Progress:
    """Shows the daemon's progress events. As a context manager, it ends an unfinished line."""

    def __init__(self, *, quiet: bool) -> None:
        self._quiet = quiet
        self._terminal = sys.stderr.isatty()
        self._started = self._shown_at = time.monotonic()
        self._line_open = False
        self.done = False
        """Whether the daemon has reported success."""

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._end_line()

    def follow(
        self, client: Client, path: str, query: dict[str, str], body: Any = None
    ) -> Iterator[dict[str, Any]]:
        """Start an operation, and show and yield its events. Raises ApiError if it reports a failure."""
        rest = b""
        for chunk in client.stream(path, query, method="POST", body=body):
            *lines, rest = (rest + chunk).split(b"\n")
            for event in map(json.loads, lines):
                self.handle(event)
                yield event

    def handle(self, event: dict[str, Any]) -> None:
        """Show one event. Raises ApiError if it reports a failure."""
        if "error" in event:
            raise ApiError(500, escape_control(event["error"]))
        self.done = event.get("done", False)
        if "bytes" in event:
            self.count(event["volume"], event["bytes"], event["total"])
        if "message" in event:
            self.say(event["message"])
        if "warning" in event:
            self._end_line()
            sys.stderr.write(f"Warning: {escape_control(event['warning'])}\n")

    def say(self, message: str) -> None:
        """Show the start or end of a step."""
        self._end_line()
        self._started = time.monotonic()
        if not self._quiet:
            sys.stderr.write(escape_control(message) + "\n")

    def count(self, volume: str, size: int, total: int | None) -> None:
        """Show the bytes copied so far. `total` is an estimate, or None."""
        now = time.monotonic()
        if self._quiet or now - self._shown_at < (TERMINAL_INTERVAL if self._terminal else LOG_INTERVAL):
            return
        self._shown_at = now
        of_total = f" of {format_bytes(total)}" if total and total >= size else ""
        rate = format_bytes(size / max(now - self._started, TERMINAL_INTERVAL))
        line = f"{escape_control(volume)}: {format_bytes(size)}{of_total} ({rate}/s)"
        self._line_open = self._terminal
        sys.stderr.write(f"\r{line}\x1b[K" if self._terminal else f"{line}\n")
        sys.stderr.flush()

    def _end_line(self) -> None:
        if self._line_open:
            self._line_open = False
            sys.stderr.write("\n")
