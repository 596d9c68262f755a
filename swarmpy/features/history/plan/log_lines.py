"""Filters for the lines of a search, which see them in batches and in order."""

import re
from collections import defaultdict, deque
from collections.abc import Iterable
from itertools import chain

from swarmpy.model.streams.kept_logs import Line

PIECE_BYTES = 16 << 10
"""The Engine splits a longer line into pieces of this size."""
MAX_LINE_BYTES = 1 << 18
MAX_HELD_LINES = 200_000
MAX_HELD_BYTES = 32 << 20
FIRST_ENGINE_POSITION = -(1 << 62)
"""Lines from the Engine's API are numbered from here, so they sort before the kept lines of the same time."""
ESCAPE = b"\x1b["
_COLOR = re.compile(rb"\x1b\[[0-9;:]*[mK]")
"""GCC and grep follow each colour with K, which extends it to the end of the line."""
MAX_REORDERING = 100
"""The lines by which the Engine's order may differ from that of their times."""


def contains(line: bytes, text: bytes, *, ignores_case: bool = False) -> bool:
    """Return whether the line shows `text`. Colour codes count only if `text` has an escape character too."""
    if text and ESCAPE in line and b"\x1b" not in text:
        line = _COLOR.sub(b"", line)
    return text in (line.lower() if ignores_case else line)


class Joiner:
    """Puts the pieces of long lines together again, so that a search finds text across them."""

    def __init__(self) -> None:
        self.unfinished: dict[tuple[str, int], Line] = {}

    def add(self, pieces: Iterable[Line]) -> list[Line]:
        """Return the lines that these pieces complete."""
        lines = []
        for piece in pieces:
            line = piece
            _, key, _, stream, text = piece
            if self.unfinished and (start := self.unfinished.pop((key, stream), None)):
                line = (*start[:4], start[4] + text)
            if len(text) >= PIECE_BYTES and not text.endswith(b"\n") and len(line[4]) < MAX_LINE_BYTES:
                self.unfinished[key, stream] = line
            else:
                lines.append(line)
        return lines


class Overlap:
    """Passes on once the lines that both the history and the Engine have.

    Whichever has a line that is new takes over. Usually that is the Engine, from some point on. But it omits
    what follows the zeros that a power cut leaves in its file, and the history then takes over again.
    """

    def __init__(self) -> None:
        self.latest: dict[str, int] = {}
        """By source, the time of the newest line that was passed on."""
        self._from_engine: set[str] = set()
        self._from_history: deque[tuple[int, str]] = deque(maxlen=MAX_REORDERING)
        """The last lines from the history. The Engine may yet send one, since it does not sort by time."""

    def remove(self, lines: Iterable[Line]) -> list[Line]:
        """Return the lines that are no repeats."""
        kept = []
        for line in lines:
            at, key, position, _, _ = line
            latest = self.latest.get(key, -1)
            is_engines = position < 0
            if at > latest and is_engines:
                self._from_engine.add(key)
            elif at > latest:
                self._from_engine.discard(key)
            if is_engines != (key in self._from_engine):
                continue
            if not is_engines:
                self._from_history.append((at, key))
            elif at < latest and (at, key) in self._from_history:
                continue
            self.latest[key] = max(at, latest)
            kept.append(line)
        return kept


class Tail:
    """Holds back the last `count` lines, of each source or of all. A negative count lets every line pass."""

    def __init__(self, count: int, *, per_source: bool) -> None:
        self._count = count
        self._per_source = per_source
        self._held = defaultdict[str, deque[Line]](deque)
        self._lines = 0
        self._bytes = 0
        self.has_overflowed = False
        """Whether too much was held, so that all lines from there on pass."""

    def add(self, lines: list[Line]) -> list[Line]:
        """Return the lines that can be shown already."""
        if self._count < 0 or self.has_overflowed:
            return lines
        for line in lines:
            held = self._held[line[1] if self._per_source else ""]
            held.append(line)
            self._bytes += len(line[4])
            if len(held) > self._count:
                self._bytes -= len(held.popleft()[4])
            else:
                self._lines += 1
        self.has_overflowed = self._lines > MAX_HELD_LINES or self._bytes > MAX_HELD_BYTES
        return self.release() if self.has_overflowed else []

    def release(self) -> list[Line]:
        """Return the lines that were held back, in order."""
        lines = sorted(chain.from_iterable(self._held.values()))
        self._held.clear()
        return lines
