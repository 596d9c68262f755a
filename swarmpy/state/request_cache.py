"""Requests that were carried out, the newest of them, so that a retry is not carried out again.

Each write of a client adds one. So they are held in parts, and a write copies the youngest part only.
(persistent_map.py shares more, but does not know which of its rows are the oldest.)
What does not belong here: asking for them (manager/writer.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from swarmpy.state.changes import RequestRecord

MAX_REQUESTS = 10_000
"""So many are remembered, and up to one part more."""
CHUNK_SIZE = 500


@dataclass(frozen=True, slots=True)
class RequestCache:
    """The requests, oldest first. All parts but the youngest are full, so that whoever reads them from a
    snapshot forgets the same ones as whoever was there. (Who was there before there were parts may have begun
    them elsewhere, and remembers up to one part more or less.)"""

    _chunks: tuple[Mapping[str, RequestRecord], ...] = ()

    def get(self, request_id: str) -> RequestRecord | None:
        """The request with that id, None where it is not remembered."""
        return next((chunk[request_id] for chunk in reversed(self._chunks) if request_id in chunk), None)

    def __iter__(self) -> Iterator[RequestRecord]:
        for chunk in self._chunks:
            yield from chunk.values()

    def __len__(self) -> int:
        return sum(map(len, self._chunks))

    def extended(self, requests: Iterable[RequestRecord]) -> RequestCache:
        """These and younger ones; the oldest are forgotten."""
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
