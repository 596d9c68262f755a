"""A directory of SQLite files, one for each period of time.

Old data expires by unlinking its file, and a damaged file costs only its own period. Everything here blocks,
and an instance may be used by one thread at a time.
"""

import errno
import logging
import shutil
import sqlite3
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

logger = logging.getLogger(__name__)

SECOND = 10**9
MAX_OPEN_FILES = 3
RESERVED_SHARE = 0.1
MAX_RESERVED_BYTES = 5 << 30
"""The history leaves a tenth of the disk free, or this much on a large disk."""
_DAMAGE = (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
_PRAGMAS = """
PRAGMA locking_mode = EXCLUSIVE;
PRAGMA journal_mode = WAL;
PRAGMA synchronous = NORMAL;
PRAGMA wal_autocheckpoint = 256;
PRAGMA journal_size_limit = 1048576;
PRAGMA cache_size = -512;
PRAGMA secure_delete = ON;
"""
"""A commit does not flush the disk, which Raft shares. A power cut undoes the last commits and no more.

The exclusive lock keeps the WAL's index on the heap. In a mapped file, a page fault on a disk that hangs
would hold a kernel lock for which the daemon's other threads wait too, and a full disk would prevent reading.
"""


class DamagedError(OSError):
    """A period's file was damaged, and has been set aside. The period starts again empty."""


class PeriodFiles:
    """The files for periods of `seconds`. A period is named by its start, in ns since the epoch.

    `schema` is run whenever a file is opened, so its statements need IF NOT EXISTS. Methods raise OSError.
    """

    def __init__(self, directory: Path, seconds: int, schema: str) -> None:
        self._directory = directory
        self.length = seconds * SECOND
        self._schema = schema
        self._connections: dict[int, sqlite3.Connection] = {}
        """The open files, with the most recently used one last."""

    def period_of(self, at: int) -> int:
        """Return the period that contains a time."""
        return at - at % self.length

    def periods(self, since: int = 0, until: int = 1 << 63) -> list[int]:
        """Return the periods that have a file and overlap the range, oldest first."""
        return self._list("db", since, until)

    def damaged(self, since: int = 0, until: int = 1 << 63) -> list[int]:
        """Return the periods in the range that have lost a file to damage."""
        return self._list("damaged", since, until)

    @contextmanager
    def open(self, period: int) -> Iterator[sqlite3.Connection]:
        """Run the block as one transaction on the period's file, which is created if necessary.

        Blocks must not be nested. Raises DamagedError, or OSError for SQLite's other errors.
        """
        try:
            with self._connect(period) as connection:
                yield connection
        except sqlite3.DatabaseError as error:
            self._disconnect(period)
            path = self._path(period, "db")
            if getattr(error, "sqlite_errorcode", 0) & 0xFF not in _DAMAGE:
                raise OSError(errno.EIO, str(error), str(path)) from error
            logger.warning("damaged history file set aside: path=%s error=%s", path, error)
            path.replace(self._path(period, "damaged"))
            self._unlink(period, "db-wal", "db-shm")
            raise DamagedError(errno.EIO, str(error), str(path)) from error

    def expire(self, before: int) -> None:
        """Delete the periods that had ended by that time."""
        for period in {*self.periods(), *self.damaged()}:
            if period + self.length <= before:
                self.remove(period)

    def remove(self, period: int) -> None:
        """Delete a period's files."""
        self._disconnect(period)
        self._unlink(period, "db-wal", "db-shm", "db", "damaged")

    def mark_damaged(self, period: int) -> None:
        """Note damage that SQLite cannot see. The rest of the file stays in use."""
        self._path(period, "damaged").touch(mode=0o600)

    def empty_damaged(self) -> None:
        """Delete the content of the files that were set aside. Their names still tell what is missing."""
        for period in self.damaged():
            self._path(period, "damaged").write_bytes(b"")

    def size(self) -> int:
        """Return the bytes in all files."""
        return sum(path.stat().st_size for path in self._directory.glob("*.*"))

    def has_room(self) -> bool:
        """Return whether the disk is empty enough for the history to grow."""
        existing = next(path for path in (self._directory, *self._directory.parents) if path.exists())
        usage = shutil.disk_usage(existing)
        return usage.free > min(usage.total * RESERVED_SHARE, MAX_RESERVED_BYTES)

    def close(self) -> None:
        """Close all files, which makes their commits durable. They are opened again when needed."""
        for period in list(self._connections):
            self._disconnect(period)

    def _connect(self, period: int) -> sqlite3.Connection:
        if period in self._connections:
            self._connections[period] = self._connections.pop(period)
            return self._connections[period]
        if len(self._connections) >= MAX_OPEN_FILES:
            self._disconnect(next(iter(self._connections)))
        self._directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        path = self._path(period, "db")
        path.touch(mode=0o600)
        connection = self._connections[period] = sqlite3.connect(path, check_same_thread=False)
        if path.stat().st_size == 0:
            connection.execute("PRAGMA auto_vacuum = FULL")  # so that DELETE returns space
        connection.executescript(_PRAGMAS + self._schema)
        return connection

    def _disconnect(self, period: int) -> None:
        if period in self._connections:
            self._connections.pop(period).close()

    def _path(self, period: int, suffix: str) -> Path:
        return self._directory / f"{period // SECOND}.{suffix}"

    def _unlink(self, period: int, *suffixes: str) -> None:
        for suffix in suffixes:
            self._path(period, suffix).unlink(missing_ok=True)

    def _list(self, suffix: str, since: int, until: int) -> list[int]:
        names = (path.stem for path in self._directory.glob(f"*.{suffix}"))
        starts = (int(name) * SECOND for name in names if name.isdecimal())
        return sorted(start for start in starts if since - self.length < start <= until)
