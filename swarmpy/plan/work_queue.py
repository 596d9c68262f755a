"""Agenda: what each step of a plan has yet to look at, and when it wants to look again.

What belongs here: keeping the order. What does not: what is to be looked at, and why (cache.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from heapq import heappop, heappush

from swarmpy.plan.orchestrator.slots import SlotKey

TimerKey = tuple[int, SlotKey]
"""(number of a step, place); the place is 0 for a service as such, and for a node."""


class WorkQueue:
    """The services that one step has to look at, the lowest id first, and which places of each. What it does
    not come to in one plan waits here for the next, at no cost."""

    __slots__ = ("_ids", "_slot_keys")

    def __init__(self) -> None:
        self._ids: list[str] = []
        self._slot_keys: dict[str, Set[SlotKey]] = {}

    def put(self, service_id: str, slot_keys: Set[SlotKey] = frozenset()) -> None:
        """Look at these places, too."""
        existing = self._slot_keys.get(service_id)
        if existing is None:
            heappush(self._ids, service_id)
        self._slot_keys[service_id] = existing | slot_keys if existing else slot_keys

    def __iter__(self) -> Iterator[tuple[str, Set[SlotKey]]]:
        """Whoever takes one out has looked at it."""
        while self._ids:
            service_id = heappop(self._ids)
            yield service_id, self._slot_keys.pop(service_id)


class Timers:
    """When steps want to look at services, or at nodes, although nothing has changed."""

    __slots__ = ("_deadlines", "_heap")

    def __init__(self) -> None:
        self._deadlines: dict[str, dict[TimerKey, int]] = {}
        """By the id of the service or node."""
        self._heap: list[tuple[int, str, TimerKey]] = []
        """The earliest first; also those that were set anew since, or dropped."""

    def __contains__(self, key: str) -> bool:
        return key in self._deadlines

    def set(self, key: str, timer_key: TimerKey, at: int | None) -> None:
        """The step wants to look again at that instant (cluster time, ns), and at no other; None: never."""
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
        """The service or node is gone."""
        self._deadlines.pop(key, None)

    def next_deadline(self) -> int | None:
        """The earliest instant."""
        while self._heap:
            at, key, timer_key = self._heap[0]
            if self._deadlines.get(key, {}).get(timer_key) == at:
                return at
            heappop(self._heap)
        return None

    def pop_due(self, now: int) -> Iterator[tuple[str, SlotKey]]:
        """The services or nodes to look at by now, and the place of each. They are taken out."""
        while (at := self.next_deadline()) is not None and at <= now:
            _, key, timer_key = heappop(self._heap)
            self.set(key, timer_key, None)
            yield key, timer_key[1]
