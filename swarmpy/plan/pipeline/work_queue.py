"""Work queues and timers for the steps of the reconciliation pipeline."""

from collections.abc import Iterator, Set
from heapq import heappop, heappush

from swarmpy.plan.orchestrator.slots import SlotKey

TimerKey = tuple[int, SlotKey]
"""(step number, slot key). The slot key is 0 for a whole service or a node."""


class WorkQueue:
    """The services and slots that one step has to process, ordered by service ID. Entries that one plan does
    not reach stay queued at no cost.
    """

    __slots__ = ("_ids", "_slot_keys")

    def __init__(self) -> None:
        self._ids: list[str] = []
        self._slot_keys: dict[str, Set[SlotKey]] = {}

    def put(self, service_id: str, slot_keys: Set[SlotKey] = frozenset()) -> None:
        """Queue a service, merging `slot_keys` with those already queued."""
        existing = self._slot_keys.get(service_id)
        if existing is None:
            heappush(self._ids, service_id)
        self._slot_keys[service_id] = existing | slot_keys if existing else slot_keys

    def __bool__(self) -> bool:
        return bool(self._ids)

    def __iter__(self) -> Iterator[tuple[str, Set[SlotKey]]]:
        """Pop entries in order. The caller must process or requeue each one."""
        while self._ids:
            service_id = heappop(self._ids)
            yield service_id, self._slot_keys.pop(service_id)


class Timers:
    """Wake-up times at which steps revisit services or nodes that have not changed."""

    __slots__ = ("_deadlines", "_heap")

    def __init__(self) -> None:
        self._deadlines: dict[str, dict[TimerKey, int]] = {}
        """Deadlines by service or node ID."""
        self._heap: list[tuple[int, str, TimerKey]] = []
        """Min-heap by time. May contain stale entries for timers that were reset or dropped."""

    def __contains__(self, key: str) -> bool:
        return key in self._deadlines

    def set(self, key: str, timer_key: TimerKey, at: int | None) -> None:
        """Set or replace a timer (cluster time, ns). None cancels it."""
        deadlines = self._deadlines.get(key)
        if at is None:
            if deadlines is not None and deadlines.pop(timer_key, None) is not None and not deadlines:
                del self._deadlines[key]
            return
        if deadlines is None:
            deadlines = self._deadlines[key] = {}
        if deadlines.get(timer_key) != at:
            deadlines[timer_key] = at
            heappush(self._heap, (at, key, timer_key))

    def drop(self, key: str) -> None:
        """Cancel all timers of a service or node."""
        self._deadlines.pop(key, None)

    def next_deadline(self) -> int | None:
        """Return the earliest deadline, or None."""
        while self._heap:
            at, key, timer_key = self._heap[0]
            if self._deadlines.get(key, {}).get(timer_key) == at:
                return at
            heappop(self._heap)
        return None

    def pop_due(self, now: int) -> Iterator[tuple[str, SlotKey]]:
        """Pop the expired timers, yielding (service or node ID, slot key)."""
        while (at := self.next_deadline()) is not None and at <= now:
            _, key, timer_key = heappop(self._heap)
            self.set(key, timer_key, None)
            yield key, timer_key[1]
