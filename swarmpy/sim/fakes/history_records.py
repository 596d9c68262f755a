"""A manager's figures and events, in memory."""

from collections.abc import Callable, Iterable, Iterator

from swarmpy.model.streams.records import DAY, RETENTION, Record, Span


class SimRecords:
    """Implements `RecordStore`. A restart loses everything, so the other managers have to fill it again."""

    def __init__(self) -> None:
        self._records: dict[tuple[str, int, str], Record] = {}

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run the job at once."""
        return job()

    def put(self, records: Iterable[Record]) -> None:
        """Store the records that are new or newer."""
        for record in records:
            key = (record.kind, record.at, record.key)
            if key not in self._records or record.version > self._records[key].version:
                self._records[key] = record

    def read(self, span: Span) -> Iterator[Record]:
        """Yield the records in order of time."""
        keys = [key for key in self._records if key[0] == span.kind and span.since <= key[1] < span.until]
        return (self._records[key] for key in sorted(keys))

    def versions(self, span: Span) -> Iterator[tuple[int, str, int]]:
        """Yield the time, key and version of the records."""
        return ((record.at, record.key, record.version) for record in self.read(span))

    def problems(self, span: Span) -> list[str]:
        """Return nothing, since memory is neither damaged nor full."""
        return []

    def expire(self, now: int) -> None:
        """Delete the days that are past their retention."""
        for key, record in list(self._records.items()):
            if record.at - record.at % DAY + DAY <= now - RETENTION[record.kind]:
                del self._records[key]

    def clear(self) -> None:
        """Delete everything."""
        self._records.clear()
