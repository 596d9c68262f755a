"""Turns readings of the proxy's access log, a ring of about 2,000 lines, into the chunks of new requests.

The ring is read once a second instead of being followed, so the cost does not grow with the request rate.
What passes through it between two readings is dropped, and counted with the proxy's counters.
"""

from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping

from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.features.history.plan.request_lines import to_text
from swarmpy.features.history.port.logs import Routed
from swarmpy.features.routes.adapter.proxy.access_log import parse
from swarmpy.model.streams.kept_logs import DROPPED, STDOUT, Chunk, Line


class RequestRecorder:
    """Remembers the last reading. After a restart, the ring is stored again and still shown once."""

    def __init__(self) -> None:
        self._previous = Counter[str]()
        self._newest = ""
        self._ring: list[str] | None = None
        self._read_at = 0
        self._accounted: Counter[str] | None = None
        """By service, what the proxy's counter would say if no request had been dropped since."""

    def skip_if_unchanged(self, now: int, ring: list[str]) -> bool:
        """Return whether this reading is already recorded. If so, no later gap begins before `now`."""
        if ring != self._ring:
            return False
        self._read_at = now
        return True

    def needs_totals(self, ring: list[str]) -> bool:
        """Return whether this is the first reading, or requests may have been missed since the last."""
        return self._accounted is None or (bool(ring) and self._newest not in ring)

    def record(
        self, store: LogStore, now: int, ring: list[str], totals: Mapping[str, int] | None, routed: Routed
    ) -> None:
        """Store what is new in the ring. This blocks, and raises OSError."""
        reading = Counter(ring)
        if not store.files.has_room():
            return
        lines = defaultdict[str, list[Line]](list)
        for text, repeats in (reading - self._previous).items():
            entry = parse(text)
            if entry is None or entry.service not in routed:
                continue
            source, created_at = routed[entry.service]
            if entry.at >= created_at:
                positions = range(reading[text] - repeats, reading[text])
                lines[entry.service] += ((entry.at, source.key, n, STDOUT, to_text(entry)) for n in positions)
        chunks = [chunk for name, new in lines.items() for chunk in store.pack(routed[name][0], new)]
        if self._accounted is not None:
            self._accounted.update({name: len(new) for name, new in lines.items()})
        if totals is not None:
            chunks += self._gaps(now, totals, routed)
        store.add(chunks, needs_copy=True)
        self._read_at = now
        self._ring = ring
        if ring:
            self._previous = reading
            self._newest = ring[-1]

    def _gaps(self, now: int, totals: Mapping[str, int], routed: Routed) -> Iterator[Chunk]:
        if self._accounted is None:
            self._accounted = Counter(totals)
        for name, count in (Counter(totals) - self._accounted).items():
            self._accounted[name] += count
            if name in routed:
                yield Chunk(routed[name][0], min(self._read_at, now), now, count, missing=DROPPED)
