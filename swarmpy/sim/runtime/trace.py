"""The trace of a run: human-readable lines, and a hash of all events.

Two runs of a seed are identical if and only if their hashes are equal.
"""

import hashlib
from collections import deque
from collections.abc import Callable


class Trace:
    """Hashes all events and keeps the last `max_lines` lines, stamped with virtual time."""

    def __init__(
        self, time: Callable[[], float], *, max_lines: int = 400, sink: Callable[[str], None] | None = None
    ) -> None:
        self._time = time
        self._hash = hashlib.blake2b(digest_size=8)
        self._sink = sink
        self.lines: deque[str] = deque(maxlen=max_lines)
        self.count = 0

    def emit(self, source: str, message: str) -> None:
        """Record a human-readable event."""
        line = f"{self._time():10.4f}  {source:<8} {message}"
        self._hash.update(line.encode())
        self.count += 1
        self.lines.append(line)
        if self._sink is not None:
            self._sink(line)

    def mark(self, data: bytes) -> None:
        """Add an event, such as a message or a disk write, to the hash only."""
        self._hash.update(b"%.6f%b" % (self._time(), data))

    @property
    def hash(self) -> str:
        """The hash of all events so far, as 16 hexadecimal digits."""
        return self._hash.hexdigest()
