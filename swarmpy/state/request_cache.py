"""Requests that were carried out, the newest of them, so that a retry is not carried out again.

Each write of a client adds one. So they are held in parts, and a write copies the youngest part only.
(persistent_map.py shares more, but does not know which of its rows are the oldest.)
What does not belong here: asking for them (manager/writer.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from swarmpy.state.changes import Request

KEPT = 10_000
"""So many are remembered, and up to one part more."""
PART = 500


@dataclass(frozen=True, slots=True)
class Answered:
    """The requests, oldest first. All parts but the youngest are full, so that whoever reads them from a
    snapshot forgets the same ones as whoever was there. (Who was there before there were parts may have begun
    them elsewhere, and remembers up to one part more or less.)"""

    _parts: tuple[Mapping[str, Request], ...] = ()

    def get(self, request_id: str) -> Request | None:
        """The request with that id, None where it is not remembered."""
        return next((part[request_id] for part in reversed(self._parts) if request_id in part), None)

    def __iter__(self) -> Iterator[Request]:
        for part in self._parts:
            yield from part.values()

    def __len__(self) -> int:
        return sum(map(len, self._parts))

    def after(self, requests: Iterable[Request]) -> Answered:
        """These and younger ones; the oldest are forgotten."""
        parts = list(self._parts)
        young = dict(parts.pop()) if parts else {}
        for request in requests:
            if len(young) >= PART:
                parts.append(young)
                young = {}
            young[request.id] = request
        if young:
            parts.append(young)
        return Answered(tuple(parts[-(KEPT // PART + 1) :]))
