"""A bounded cache of completed requests, for deduplicating retries.

Every client write adds an entry, so entries are stored in chunks and a write copies only the newest chunk.
`PersistentMap` shares more, but does not track which entries are oldest.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from swarmpy.state.changes import RequestRecord

MAX_REQUESTS = 10_000
"""Number of requests retained, plus up to one chunk."""
CHUNK_SIZE = 500


@dataclass(frozen=True, slots=True)
class RequestCache:
    """Completed requests, oldest first.

    All chunks but the newest are full, so a replica restored from a snapshot evicts the same entries as one
    that applied the log. A replica upgraded from a version without chunks may differ by up to one chunk.
    """

    _chunks: tuple[Mapping[str, RequestRecord], ...] = ()

    def get(self, request_id: str) -> RequestRecord | None:
        """Return the record for `request_id`, or None if it is not cached."""
        return next((chunk[request_id] for chunk in reversed(self._chunks) if request_id in chunk), None)

    def __iter__(self) -> Iterator[RequestRecord]:
        for chunk in self._chunks:
            yield from chunk.values()

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def extended(self, requests: Iterable[RequestRecord]) -> RequestCache:
        """Return a cache with `requests` added and the oldest entries evicted."""
        chunks = list(self._chunks)
        newest = dict(chunks.pop()) if chunks else {}
        for request in requests:
            if len(newest) >= CHUNK_SIZE:
                chunks.append(newest)
                newest = {}
            newest[request.id] = request
        if newest:
            chunks.append(newest)
        return RequestCache(tuple(chunks[-(MAX_REQUESTS // CHUNK_SIZE + 1) :]))
