"""A stream for the daemon's log that does not block when the log's disk or its reader hangs."""

import os
import threading
from collections import deque
from contextlib import suppress

MAX_WAIT = 0.2
"""Seconds for which a caller waits until its line is written."""
MAX_BACKLOG = 2000
"""The lines that are kept while the output hangs. Later ones are counted and dropped."""


class LogStream:
    """Writes to a file descriptor in a thread.

    While the output works, a line is written before `write` returns, so a crash loses none.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._lines = deque[str]()
        self._dropped = 0
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="log", daemon=True).start()

    def write(self, line: str) -> None:
        """Queue a line, and wait briefly for it unless an earlier one is still waiting."""
        with self._changed:
            if self._dropped or len(self._lines) >= MAX_BACKLOG:
                self._dropped += 1
                return
            self._lines.append(line)
            self._changed.notify_all()
            if len(self._lines) == 1:
                self._changed.wait_for(lambda: not self._lines, MAX_WAIT)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._lines)
                data = self._lines[0].encode(errors="backslashreplace")
            with suppress(OSError):  # there is nowhere to report it
                while data:
                    data = data[os.write(self._descriptor, data) :]
            with self._changed:
                self._lines.popleft()
                if self._dropped:
                    self._lines.append(f"log lines dropped while the output hung: count={self._dropped}\n")
                    self._dropped = 0
                self._changed.notify_all()
