"""Stores the figures and events in SQLite, with a file for each kind and day."""

import asyncio
import errno
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from functools import cached_property
from itertools import groupby
from pathlib import Path
from typing import Any

from swarmpy.model.streams.records import DAY, RETENTION, Kind, Record, Span
lazy from swarmpy.features.history.adapter.periods import DamagedError, PeriodFiles

MAX_BYTES = 256 << 20
"""The size limit of each kind."""
_NO_ROOM = "its disk is nearly full, so it stores no new figures or events"
_SCHEMA = """
CREATE TABLE IF NOT EXISTS records (at INTEGER, key TEXT, version INTEGER, data BLOB, PRIMARY KEY (at, key));
"""
_PUT = """
INSERT INTO records VALUES (?, ?, ?, ?) ON CONFLICT (at, key)
DO UPDATE SET version = excluded.version, data = excluded.data WHERE excluded.version > version
"""
_READ = "SELECT at, key, version, data FROM records WHERE at >= ? AND at < ? ORDER BY at, key"
_VERSIONS = "SELECT at, key, version FROM records WHERE at >= ? AND at < ?"


class SqliteRecords:
    """Implements `RecordStore`. It has a thread of its own, so that Raft's writes never queue behind it."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._thread = ThreadPoolExecutor(1, thread_name_prefix="history-records")

    @cached_property
    def _files(self) -> dict[Kind, PeriodFiles]:
        return {kind: PeriodFiles(self._directory / kind, DAY // 10**9, _SCHEMA) for kind in RETENTION}

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a job in the store's thread."""
        return await asyncio.get_running_loop().run_in_executor(self._thread, job)

    def put(self, records: Iterable[Record]) -> None:
        """Store the records that are new or newer, unless the disk is nearly full."""
        for (kind, day), group in groupby(records, lambda one: (one.kind, one.at - one.at % DAY)):
            if not self._files[kind].has_room():
                raise OSError(errno.ENOSPC, _NO_ROOM)
            with self._files[kind].open(day) as connection:
                connection.executemany(_PUT, ((one.at, one.key, one.version, one.data) for one in group))

    def read(self, span: Span) -> Iterator[Record]:
        """Yield the records in order of time."""
        return (Record(span.kind, *row) for row in self._select(_READ, span))

    def versions(self, span: Span) -> Iterator[tuple[int, str, int]]:
        """Yield the time, key and version of the records."""
        return self._select(_VERSIONS, span)

    def _select(self, query: str, span: Span) -> Iterator[Any]:
        files = self._files[span.kind]
        for day in files.periods(span.since, span.until):
            try:
                with files.open(day) as connection:
                    rows = connection.execute(query, (span.since, span.until)).fetchall()
            except DamagedError:
                continue
            yield from rows

    def problems(self, span: Span) -> list[str]:
        """Name the damaged days in the span, and a full disk."""
        files = self._files[span.kind]
        days = (datetime.fromtimestamp(day / 1e9, UTC) for day in files.damaged(span.since, span.until))
        found = [f"its file of {span.kind} for {day:%Y-%m-%d} (UTC) was damaged" for day in days]
        if not files.has_room():
            found.append(_NO_ROOM)
        return found

    def expire(self, now: int) -> None:
        """Delete old days, and close the files, which makes them durable."""
        if not self._directory.exists():
            return
        for kind, files in self._files.items():
            files.close()
            files.expire(now - RETENTION[kind])
            for day in files.periods()[:-1]:
                if files.size() <= MAX_BYTES:
                    break
                files.remove(day)

    def clear(self) -> None:
        """Delete all files."""
        self.expire(1 << 64)
