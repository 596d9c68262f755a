"""Adds samples and events to a manager's records. Its methods run in the store's thread."""

import logging
from contextlib import suppress

from swarmpy.features.history.plan import events, figures, records
from swarmpy.features.history.port.records import RecordStore
from swarmpy.model.objects import Node
from swarmpy.model.streams.records import HOUR, MINUTE, Event, Period, Record, Sample, Span
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)


class RecordWriter:
    """Returns the records that it has changed, even if this manager's disk does not take them."""

    def __init__(self, store: RecordStore) -> None:
        self._store = store
        self._latest: list[Record] = []
        """The periods that were changed last, from which it can go on without the disk."""
        self._is_failing = False

    def add_events(self, new: list[Event]) -> list[Record]:
        """Store events, counting repeats into the records that exist."""
        windows = sorted({events.place(event)[0] for event in new if event.kind in events.COUNTED})
        stored = [record for at in windows for record in self._read(Span("events", at, at + 1))]
        return self._put(events.to_records(new, records.unpack(stored, Event)))

    def add_samples(self, now: int, state: ClusterState, samples: list[tuple[Node, Sample]]) -> list[Record]:
        """Add samples to their minutes and hours, and store the kills that they report."""
        periods: dict[tuple[int, int], Period] = {}
        kills = []
        for node, sent in samples:
            sample = figures.checked(now, state, node, sent)
            if sample is None:
                continue
            sample = figures.with_replicated_volumes(state, node, sample)
            kills += [events.of_kill(state, node, kill) for kill in sample.kills]
            for length in (MINUTE, HOUR):
                key = (sample.at - sample.at % length, length)
                if key not in periods:
                    periods[key] = self._period(*key)
                figures.add_sample(periods[key], state, node, sample)
        if not periods:
            return []
        self._latest = self._put([records.of_period(period) for period in periods.values()])
        return self._latest + self.add_events(kills)

    def cursors(self, now: int) -> dict[str, int]:
        """Return, by node ID, the time of the last sample that is recorded."""
        hour = now - now % HOUR
        return self._period(hour - HOUR, HOUR).cursors | self._period(hour, HOUR).cursors

    def _period(self, start: int, length: int) -> Period:
        kind = records.KIND_BY_LENGTH[length]
        found = self._read(Span(kind, start, start + 1))
        found += [record for record in self._latest if (record.kind, record.at) == (kind, start)]
        found.sort(key=lambda record: record.version, reverse=True)
        return next(records.unpack(found, Period), Period(start, length))

    def _read(self, span: Span) -> list[Record]:
        with suppress(OSError):  # the write that follows logs the error
            return list(self._store.read(span))
        return []

    def _put(self, changed: list[Record]) -> list[Record]:
        if not changed:
            return []
        try:
            self._store.put(changed)
        except OSError as error:
            if not self._is_failing:
                logger.warning("cannot store figures and events: error=%s", error)
            self._is_failing = True
        else:
            self._is_failing = False
        return changed
