"""Reads a container's log from the files of the Engine's `json-file` driver, across rotations.

The Engine never waits for this reader, and an open file can still be read after its container was removed.
"""

import os
import zlib
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from itertools import count
from pathlib import Path

import msgspec

from swarmpy.features.history.plan.log_lines import Joiner
from swarmpy.model import decoding
from swarmpy.model.streams.kept_logs import END_OF_TIME, STDERR, STDOUT, Line
from swarmpy.model.syntax.timestamps import parse_timestamp

BLOCK_BYTES = 1 << 18
"""The size of one read. It holds any entry, since the Engine splits lines at 16 KiB."""
MAX_BACKLOG_BYTES = 32 << 20
MAX_FILES = 10
"""Beyond either limit, the oldest unread lines are skipped, so that deleted files do not stay open."""


class _Entry(msgspec.Struct, gc=False):
    log: str = ""
    stream: str = ""
    time: str = ""


class Cursor(msgspec.Struct, frozen=True):
    """How far a log has been read. A file is known by its first entry, because inodes are used again."""

    fingerprint: int
    offset: int


@dataclass(slots=True)
class _File:
    descriptor: int
    fingerprint: int
    offset: int = 0
    size: int = 0


_parse_second = lru_cache(maxsize=8)(parse_timestamp)


def _parse_time(text: str) -> int:
    """Do what `parse_timestamp` does, but faster for a run of times in UTC."""
    second, _, fraction = text.partition(".")
    if fraction.endswith("Z"):
        return _parse_second(second + "Z") + int(fraction[:-1].ljust(9, "0"))
    return parse_timestamp(text)


def parse(block: bytes, key: str, offset: int) -> list[Line]:
    """Return the entries in a block that begins at `offset` in its file. Invalid ones are left out."""
    pieces = []
    for row in block.split(b"\n")[:-1]:
        try:
            entry = decoding.from_json(row.lstrip(b"\0"), _Entry)  # a power cut can leave zeros
            at = _parse_time(entry.time)
            if 0 < at < END_OF_TIME:
                stream = STDERR if entry.stream == "stderr" else STDOUT
                pieces.append((at, key, offset, stream, entry.log.encode()))
        except ValueError, msgspec.MsgspecError, RecursionError:
            pass  # the rest of an entry that was cut off
        offset += len(row) + 1
    return pieces


def _fingerprint(descriptor: int) -> int | None:
    """Return a checksum of the file's first entry, which includes its time, or None if it has none yet."""
    for size in (1024, BLOCK_BYTES):
        entry, newline, _ = os.pread(descriptor, size, 0).partition(b"\n")
        if newline or len(entry) == BLOCK_BYTES:
            return zlib.crc32(entry)
    return None


class ContainerLog:
    """The log at `path`, from `cursor` on. The methods block, and raise OSError."""

    def __init__(self, path: Path, key: str, cursor: Cursor | None) -> None:
        self._path = path
        self._key = key
        self._start = cursor
        self._files: list[_File] = []
        """Oldest first. The last one stays open even when it has been read."""
        self._last_status: tuple[int, int, int] | None = None

    @property
    def cursor(self) -> Cursor | None:
        """Where the next read begins."""
        if not self._files:
            return self._start
        return Cursor(self._files[0].fingerprint, self._files[0].offset)

    @property
    def exists(self) -> bool:
        """Whether a file has been seen. Other log drivers make none."""
        return self._last_status is not None

    @property
    def backlog(self) -> int:
        """The bytes that were there at the last `refresh`, and have yet to be read."""
        return sum(file.size - file.offset for file in self._files)

    def refresh(self) -> bool:
        """Notice new lines and files. Return whether the Engine may have deleted some that were not read."""
        has_lost = False
        with suppress(FileNotFoundError):
            found = self._path.stat()
            status = (found.st_ino, found.st_size, found.st_mtime_ns)
            if status == self._last_status:
                return False
            has_lost = self._open_new_files()
            self._last_status = status
        for file in self._files:
            file.size = os.fstat(file.descriptor).st_size
            if file.size < file.offset:  # a power cut has undone the end
                file.offset = 0
        return has_lost

    def _open_new_files(self) -> bool:
        """Open the files from the current one back to the newest known one. Return whether that is gone."""
        known = self._files[-1] if self._files else self._start
        if self._files and _fingerprint(self._files[-1].descriptor) != self._files[-1].fingerprint:
            os.close(self._files.pop().descriptor)  # with max-file=1, the Engine empties it to rotate
            self._start = None
        place = len(self._files)
        for number in count():
            try:
                descriptor = os.open(f"{self._path}.{number}" if number else self._path, os.O_RDONLY)
            except FileNotFoundError:
                break
            fingerprint = _fingerprint(descriptor)
            if fingerprint is None or any(file.fingerprint == fingerprint for file in self._files):
                os.close(descriptor)
            else:
                self._files.insert(place, _File(descriptor, fingerprint))
            if known is not None and fingerprint == known.fingerprint:
                if not place:
                    self._files[0].offset = known.offset
                return False
        if Path(f"{self._path}.1.gz").exists():  # with compress=true, only a file that is open can be read
            return not place
        return known is not None

    def read(self) -> list[Line]:
        """Return the lines of the next block. There must be a backlog."""
        file = self._unread_file()
        block = os.pread(file.descriptor, BLOCK_BYTES, file.offset)
        joiner = Joiner()
        lines = joiner.add(parse(block, self._key, file.offset))
        end = file.offset + block.rfind(b"\n") + 1
        resume = min((line[2] for line in joiner.unfinished.values()), default=end)
        if resume > file.offset:  # the next block begins with the long line, to get all of it
            file.offset = resume
            file.size = max(file.size, end)
            return [line for line in lines if line[2] < resume]
        if end == file.offset and len(block) < BLOCK_BYTES:  # the last entry is still being written
            file.size = end
        elif end == file.offset:
            end += BLOCK_BYTES
        file.offset = end
        file.size = max(file.size, end)
        return [*lines, *joiner.unfinished.values()]

    def skip_excess(self, max_bytes: int = MAX_BACKLOG_BYTES) -> int:
        """Skip the oldest part of a backlog that is too long. Return an estimate of its lines."""
        skipped = 0
        while self.backlog > max_bytes or (self.backlog and len(self._files) > MAX_FILES + 1):
            file = self._unread_file()
            size = file.size - file.offset
            if self.backlog > max_bytes:
                size = min(size, self.backlog - max_bytes)
            sample = os.pread(file.descriptor, BLOCK_BYTES, file.offset)
            skipped += max(1, size * sample.count(b"\n") // max(1, len(sample)))
            file.offset += size
        return skipped

    def _unread_file(self) -> _File:
        while self._files[0].offset >= self._files[0].size:
            os.close(self._files.pop(0).descriptor)
        return self._files[0]

    def close(self) -> None:
        """Close the files. The next `refresh` opens them again."""
        self._start = self.cursor
        self._last_status = None
        while self._files:
            os.close(self._files.pop().descriptor)
