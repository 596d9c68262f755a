"""The interface to a manager's copy of the figures and events."""

from collections.abc import Callable, Iterable, Iterator
from typing import Protocol

from swarmpy.model.streams.records import Record, Span


class RecordStore(Protocol):
    """Stores records. The synchronous methods block and raise OSError, and are called within `run`."""

    async def run[T](self, job: Callable[[], T]) -> T:
        """Run a job off the event loop, after those that were submitted earlier."""

    def put(self, records: Iterable[Record]) -> None:
        """Store each record, unless the stored one has the same or a higher version."""

    def read(self, span: Span) -> Iterator[Record]:
        """Yield the records in order of time. A damaged file is skipped."""

    def versions(self, span: Span) -> Iterator[tuple[int, str, int]]:
        """Yield the time, key and version of the records."""

    def problems(self, span: Span) -> list[str]:
        """Return the reasons why records of that time may be missing."""

    def expire(self, now: int) -> None:
        """Delete the days that are past their retention, and the oldest ones beyond the size limit."""

    def clear(self) -> None:
        """Delete everything."""
