"""One search of a node's chunks. It goes in short steps, so that recording can go on between them."""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cache

from swarmpy.features.history.adapter.chunks import unpack
from swarmpy.features.history.adapter.log_store import LogStore, Row
from swarmpy.features.history.plan.log_lines import MAX_HELD_LINES
from swarmpy.features.history.plan.log_retention import RETENTION, fold_gaps
from swarmpy.model.streams.kept_logs import END_OF_TIME, Chunk, Line, Query, SearchReply, Source, Survey

CHUNKS_PER_STEP = 100
LINES_PER_STEP = 1000
REPLY_BYTES = 1 << 17
MAX_SURVEY_ITEMS = 500


class Scan:
    """The methods block, and raise OSError."""

    def __init__(self, store: LogStore, query: Query) -> None:
        self._store = store
        self._query = query
        self._selects = cache(query.selects)
        self._sources: dict[str, Source] = {}
        self._starts: dict[str, int] = {}
        """By source, a time from which it has enough lines for `Query.tail`."""

    def survey(self, now: int, up_to_date: Sequence[Source], unsaved_gaps: Sequence[Chunk]) -> Survey:
        """Describe what the node has. `up_to_date` are the tasks whose logs have been read to their end."""
        query = self._query
        files = self._store.files
        services: dict[str, tuple[Source, int]] = {}
        gaps = [gap for gap in unsaved_gaps if query.selects(gap.source)]
        for period in files.periods(0 if query.survey_all else query.since):  # a gap is stored at its end
            for row in self._selected_rows(period):
                services[row.source.service] = (row.source, row.last)
                if row.missing and row.first <= query.until and row.last >= query.since:
                    gaps.append(row.as_chunk())
            gaps = fold_gaps(gaps)
        with_gaps = {(gap.source.node, gap.source.service) for gap in gaps}
        complete = [
            source.task
            for source in filter(query.selects, up_to_date)
            if (source.node, source.service) not in with_gaps
            and max(query.since, source.started) > max(now - RETENTION, self._store.purged_until(source))
        ]
        return Survey(
            services=list(services.values())[-MAX_SURVEY_ITEMS:],
            complete=[] if files.damaged(query.since, query.until) else complete,
            gaps=gaps[:MAX_SURVEY_ITEMS],
            is_disk_full=not files.has_room(),
        )

    def replies(self) -> Iterator[SearchReply]:
        """Yield the matching lines in order and without repeats, and then the end."""
        query = self._query
        periods = self._store.files.periods(query.since, query.until)
        if 0 <= query.tail <= MAX_HELD_LINES:
            yield from self._find_starts(periods)
        for period in periods:
            pending: list[Line] = []
            limit = LINES_PER_STEP
            for number, row in enumerate(self._rows(period), 1):
                # A reply has one source for a key, and a name may have gone to another stack's service.
                is_reused = self._sources.get(row.source.key, row.source).service != row.source.service
                if is_reused or len(pending) >= limit or number % CHUNKS_PER_STEP == 0:
                    yield from self._release(pending, row.first)
                    limit = 2 * len(pending) + LINES_PER_STEP
                pending += self._lines(row)
            yield from self._release(pending, END_OF_TIME)
        yield SearchReply(damaged=self._store.files.damaged(query.since, query.until), end=True)

    def _find_starts(self, periods: list[int]) -> Iterator[SearchReply]:
        """Read backwards until each source has enough lines."""
        times = defaultdict[str, set[int]](set)
        wanted = max(1, self._query.tail)
        for period in reversed(periods):
            for number, row in enumerate(reversed(self._rows(period)), 1):
                key = row.source.key
                if key not in self._starts:
                    times[key].update(line[0] for line in self._lines(row))
                    if len(times[key]) >= wanted:
                        self._starts[key] = sorted(times.pop(key))[-wanted]
                if number % CHUNKS_PER_STEP == 0:
                    yield SearchReply()
            yield SearchReply()

    def _selected_rows(self, period: int) -> list[Row]:
        sources = self._store.sources(period)
        return self._store.rows(period, {key: one for key, one in sources.items() if self._selects(one)})

    def _rows(self, period: int) -> list[Row]:
        rows = (row for row in self._selected_rows(period) if not row.missing)
        return [row for row in rows if row.first <= self._query.until and row.last >= self._start_of(row)]

    def _start_of(self, row: Row) -> int:
        return self._starts.get(row.source.key, self._query.since)

    def _lines(self, row: Row) -> list[Line]:
        self._sources[row.source.key] = row.source
        chunk = self._store.load(row)
        try:
            lines = unpack(chunk, self._query.text, ignores_case=self._query.ignores_case) if chunk else []
        except ValueError:
            self._store.files.mark_damaged(row.period)
            return []
        start = self._start_of(row)
        return [line for line in lines if start <= line[0] <= self._query.until]

    def _release(self, pending: list[Line], before: int) -> Iterator[SearchReply]:
        """Take the lines out of `pending` that no later chunk can precede, and yield at least one reply."""
        pending.sort()
        end = bisect_left(pending, before, key=lambda line: line[0])
        lines: list[Line] = []
        size = 0
        for line in dict.fromkeys(pending[:end]):
            if size >= REPLY_BYTES or len(lines) >= LINES_PER_STEP:
                yield self._reply(lines)
                lines = []
                size = 0
            lines.append(line)
            size += len(line[4])
        del pending[:end]
        yield self._reply(lines)

    def _reply(self, lines: list[Line]) -> SearchReply:
        return SearchReply(sources=[self._sources[key] for key in {line[1] for line in lines}], lines=lines)
