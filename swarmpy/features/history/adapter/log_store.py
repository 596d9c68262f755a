"""The chunks that a node keeps, in one SQLite file for each hour. The methods block, and raise OSError."""

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from functools import lru_cache
from itertools import groupby
from pathlib import Path
from typing import NamedTuple

import msgspec

from swarmpy.features.history.adapter.chunks import pack, unpack
from swarmpy.features.history.adapter.periods import DamagedError, PeriodFiles
from swarmpy.features.history.plan.log_retention import RETENTION, account_of, evictions, fold_gaps
from swarmpy.model import decoding
from swarmpy.model.objects import HistoryPurge
from swarmpy.model.streams.kept_logs import EVICTED, OUTPUT, Chunk, Holding, Line, Source
from swarmpy.ports import Clock

PERIOD_SECONDS = 3600
CHUNK_BYTES = 1 << 17
"""A chunk ends once its lines have this size."""
SMALL_CHUNK_BYTES = 4096
SMALL_CHUNK_LINES = 200
"""Chunks below both sizes are combined, since they compress badly and slow a search down."""
LINE_OVERHEAD = 24
ROW_OVERHEAD = 100
MAX_COPY_BYTES = 1 << 18
MAX_COPY_CHUNKS = 300
MAX_CLOCK_LEAD = 86400 * 10**9
"""How far ahead of this node's clock the times of a chunk may be."""
SCHEMA = """
CREATE TABLE IF NOT EXISTS sources (id INTEGER PRIMARY KEY, source BLOB NOT NULL UNIQUE);
CREATE TABLE IF NOT EXISTS chunks (
    id INTEGER PRIMARY KEY AUTOINCREMENT, source INTEGER NOT NULL, first INTEGER NOT NULL,
    last INTEGER NOT NULL, count INTEGER NOT NULL, missing TEXT NOT NULL, size INTEGER NOT NULL,
    data BLOB NOT NULL
);
CREATE INDEX IF NOT EXISTS by_source ON chunks (source, first, last, count, missing, size);
CREATE TABLE IF NOT EXISTS uncopied (chunk INTEGER PRIMARY KEY);
"""


class Row(NamedTuple):
    """A stored chunk without its data."""

    period: int
    source: Source
    id: int
    first: int
    last: int
    lines: int
    missing: str
    size: int

    def as_chunk(self, data: bytes = b"") -> Chunk:
        """Return the chunk, given its data."""
        return Chunk(self.source, self.first, self.last, self.lines, data, self.missing)


class LogStore:
    """A damaged file reads as empty. `files` knows which periods that has happened to."""

    def __init__(self, directory: Path, clock: Clock) -> None:
        self.files = PeriodFiles(directory, PERIOD_SECONDS, SCHEMA)
        self._clock = clock
        self.limit = 0
        self.purges: set[HistoryPurge] = set()
        self._unchecked_bytes = 0
        """What has been added since the size was last checked."""
        self._with_uncopied = set(self.files.periods())
        self._with_new_chunks: set[int] = set()

    # ------------------------------------------------------------ writing

    def pack(self, source: Source, lines: Iterable[Line]) -> Iterator[Chunk]:
        """Yield the lines as chunks of limited size, each within one period."""
        for _, same_period in groupby(lines, lambda line: line[0] // self.files.length):
            batch = []
            size = 0
            for line in same_period:
                batch.append(line)
                size += len(line[4]) + LINE_OVERHEAD
                if size >= CHUNK_BYTES:
                    yield pack(source, batch)
                    batch = []
                    size = 0
            if batch:
                yield pack(source, batch)

    def add(self, chunks: Iterable[Chunk], *, needs_copy: bool) -> None:
        """Store chunks, except what has expired or been purged, and stay under the size limit."""
        now = self._clock.now()
        by_period = defaultdict[int, list[Chunk]](list)
        for chunk in filter(None, map(self._without_purged, chunks)):
            if now - RETENTION < chunk.last < now + MAX_CLOCK_LEAD:
                by_period[self.files.period_of(chunk.last)].append(chunk)
                self._unchecked_bytes += len(chunk.data) + ROW_OVERHEAD
        for period, added in by_period.items():
            try:
                self._replace(period, [], added, needs_copy=needs_copy)
            except DamagedError:
                self._replace(period, [], added, needs_copy=needs_copy)
            self._with_new_chunks.add(period)
        if self._unchecked_bytes > self.limit // 100:
            self.enforce_limit()

    def _replace(
        self, period: int, old: Sequence[Row], new: Sequence[Chunk], *, needs_copy: bool = False
    ) -> None:
        """Delete and add chunks in one transaction. The new ones inherit the need for a copy."""
        with self.files.open(period) as db:
            ids = [(row.id,) for row in old]
            db.executemany("DELETE FROM chunks WHERE id = ?", ids)
            lacked_copy = db.executemany("DELETE FROM uncopied WHERE chunk = ?", ids).rowcount > 0
            for chunk in new:
                added = _insert(db, chunk)
                if needs_copy or (lacked_copy and chunk.missing != EVICTED):
                    db.execute("INSERT INTO uncopied VALUES (?)", (added,))
                    self._with_uncopied.add(period)
            if old:
                db.execute(
                    "DELETE FROM sources WHERE NOT EXISTS (SELECT 1 FROM chunks WHERE source = sources.id)"
                )

    # ------------------------------------------------------------ reading

    def sources(self, period: int) -> dict[int, Source]:
        """Return a period's sources by their ID in its file."""
        with suppress(DamagedError), self.files.open(period) as db:
            return {key: _source(data) for key, data in db.execute("SELECT id, source FROM sources")}
        return {}

    def rows(self, period: int, sources: dict[int, Source]) -> list[Row]:
        """Return the period's chunks of these sources, in the order of their first lines."""
        keys = ",".join(map(str, sources))
        select = f"SELECT source, id, first, last, count, missing, size FROM chunks WHERE source IN ({keys})"  # noqa: S608  numbers
        rows: list[Row] = []
        with suppress(DamagedError), self.files.open(period) as db:
            rows += (Row(period, sources[key], *values) for key, *values in db.execute(select))
        return sorted(rows, key=lambda row: row.first)

    def load(self, row: Row) -> Chunk | None:
        """Return a row's chunk, or None if it has been deleted."""
        select = "SELECT data FROM chunks WHERE id = ? AND first = ?"
        with suppress(DamagedError), self.files.open(row.period) as db:
            for (data,) in db.execute(select, (row.id, row.first)).fetchall():
                return row.as_chunk(data)
        return None

    # ------------------------------------------------------------ copies

    @property
    def has_uncopied(self) -> bool:
        """Whether any chunk may still need a copy."""
        return bool(self._with_uncopied)

    def uncopied(self) -> dict[Row, Chunk]:
        """Return the newest chunks that need a copy, as many of one period as fit into a message."""
        select = (
            "SELECT sources.source, data, chunk, first, last, count, missing, size FROM uncopied "
            "CROSS JOIN chunks ON chunks.id = chunk JOIN sources ON sources.id = chunks.source "
            "ORDER BY chunk DESC LIMIT ?"
        )
        found: dict[Row, Chunk] = {}
        size = 0
        for period in sorted(self._with_uncopied, reverse=True):
            with suppress(DamagedError), self.files.open(period) as db:
                for source, data, *values in db.execute(select, (MAX_COPY_CHUNKS,)):
                    size += len(source) + len(data)
                    if found and size > MAX_COPY_BYTES:
                        break
                    row = Row(period, _source(source), *values)
                    found[row] = row.as_chunk(data)
            if found:
                break
            self._with_uncopied.discard(period)
        return found

    def holdings(self, period: int, settled: int) -> list[Holding]:
        """Sum up each source's lines, except chunks newer than `settled` that still await their copy."""
        select = (
            "SELECT source, SUM(count), MIN(first), MAX(last) FROM chunks "
            "WHERE missing = '' AND NOT (last > ? AND id IN uncopied) GROUP BY source"
        )
        sources = self.sources(period)
        with suppress(DamagedError), self.files.open(period) as db:
            return [_holding(sources[key], *totals) for key, *totals in db.execute(select, (settled,))]
        return []

    def mark_copied(self, rows: Sequence[Row]) -> None:
        """Note that a manager has stored the result of `uncopied`."""
        period = rows[0].period
        with suppress(DamagedError), self.files.open(period) as db:
            db.executemany("DELETE FROM uncopied WHERE chunk = ?", [(row.id,) for row in rows])
            if not db.execute("SELECT 1 FROM uncopied LIMIT 1").fetchall():
                self._with_uncopied.discard(period)

    # ------------------------------------------------------------ deleting

    def expire(self) -> None:
        """Delete the periods that are too old."""
        self.files.expire(self._clock.now() - RETENTION)
        self._with_uncopied.intersection_update(self.files.periods())

    def enforce_limit(self) -> None:
        """If the files are near the limit, free a tenth of it at the cost of the largest services."""
        self._unchecked_bytes = 0
        if not self.limit or self.files.size() < self.limit * 0.98:
            return
        self.files.empty_damaged()
        self.files.close()
        size = self.files.size()
        if size < self.limit * 0.9:
            return
        usage = Counter[str]()
        for period in self.files.periods():
            for row in self.rows(period, self.sources(period)):
                usage[account_of(row.source)] += row.size + ROW_OVERHEAD
        to_free = evictions(usage, int(usage.total() * (1 - self.limit * 0.88 / size)))
        for period in self.files.periods():
            with suppress(DamagedError):
                self._evict(period, to_free)
        self.files.close()
        for period in self.files.periods():  # what is left are the gaps of very many services
            if self.files.size() <= self.limit or self.files.size() < size:
                break
            self.files.remove(period)

    def _evict(self, period: int, to_free: dict[str, int]) -> None:
        """Replace the oldest chunks of the accounts that owe bytes with gaps, and reduce what they owe."""
        sources = {
            key: one for key, one in self.sources(period).items() if to_free.get(account_of(one), 0) > 0
        }
        evicted = []
        for row in self.rows(period, sources):
            if to_free[account_of(row.source)] > 0:
                evicted.append(row)
                if not row.missing:
                    to_free[account_of(row.source)] -= row.size + ROW_OVERHEAD
        gaps = (row._replace(missing=row.missing or EVICTED).as_chunk() for row in evicted)
        self._replace(period, evicted, fold_gaps(gaps))

    def purge(self, purges: Iterable[HistoryPurge]) -> None:
        """Delete what the purges cover, and refuse it from now on."""
        new = set(purges) - self.purges
        if not new:
            return
        self.purges |= new
        try:
            for period in self.files.periods(until=max(purge.before for purge in new)):
                with suppress(DamagedError):
                    self._purge_period(period)
            self.files.empty_damaged()
            self.files.close()  # which deletes the write-ahead logs
        except OSError:
            self.purges -= new
            raise

    def _purge_period(self, period: int) -> None:
        sources = self.sources(period)
        ends = {source: self.purged_until(source) for source in sources.values()}
        rows = [row for row in self.rows(period, sources) if row.first <= ends[row.source]]
        partly = filter(None, (self.load(row) for row in rows if row.last > ends[row.source]))
        self._replace(period, rows, list(filter(None, map(self._without_purged, partly))))

    def purged_until(self, source: Source) -> int:
        """Return the time up to which the source's lines have been purged, or -1."""
        ends = (purge.before for purge in self.purges if purge.covers(source.stack, source.service_name, 0))
        return max(ends, default=-1)

    def _without_purged(self, chunk: Chunk) -> Chunk | None:
        end = self.purged_until(chunk.source)
        if chunk.last <= end:
            return None
        if chunk.first > end or chunk.missing:
            return chunk
        with suppress(ValueError):
            return pack(chunk.source, [line for line in unpack(chunk) if line[0] > end])
        return None

    def compact(self) -> None:
        """Combine each source's small chunks. A search in progress would miss them."""
        while self._with_new_chunks:
            period = self._with_new_chunks.pop()
            for key, source in self.sources(period).items():
                rows = self.rows(period, {key: source})
                small = [
                    row
                    for row in rows
                    if row.size < SMALL_CHUNK_BYTES and row.lines < SMALL_CHUNK_LINES and not row.missing
                ]
                if len(small) > 4:
                    with suppress(ValueError, DamagedError):  # a search reports the damage
                        lines = (line for chunk in map(self.load, small) if chunk for line in unpack(chunk))
                        self._replace(period, small, list(self.pack(source, lines)))


def _insert(db: sqlite3.Connection, chunk: Chunk) -> int | None:
    source = msgspec.json.encode(chunk.source)
    db.execute("INSERT OR IGNORE INTO sources (source) VALUES (?)", (source,))
    return db.execute(
        "INSERT INTO chunks SELECT NULL, id, ?, ?, ?, ?, ?, ? FROM sources WHERE source = ?",
        (chunk.first, chunk.last, chunk.count, chunk.missing, len(chunk.data), chunk.data, source),
    ).lastrowid


def _holding(source: Source, lines: int, first: int, last: int) -> Holding:
    return Holding(
        node=source.node,
        node_name=source.node_name,
        lines=lines,
        first=first,
        last=last,
        services=frozenset([source.service_name] if source.kind == OUTPUT else []),
        has_requests=source.kind != OUTPUT,
    )


@lru_cache(maxsize=4096)  # the files of most hours have the same sources
def _source(data: bytes) -> Source:
    """Decode a stored source. SQLite has no checksums, so damage to one is reported in its name."""
    try:
        return decoding.from_json(data, Source)
    except (msgspec.MsgspecError, ValueError, TypeError) as error:
        damage = sqlite3.DatabaseError(f"invalid source: {error}")
        damage.sqlite_errorcode = sqlite3.SQLITE_CORRUPT
        raise damage from None
