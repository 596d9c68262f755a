"""Agenda: what each step of a plan has yet to look at, and when it wants to look again.

What belongs here: keeping the order. What does not: what is to be looked at, and why (cache.py).
"""

from __future__ import annotations

from collections.abc import Iterator, Set
from heapq import heappop, heappush

from swarmpy.plan.orchestrator.slots import SlotKey

Waker = tuple[int, SlotKey]
"""(number of a step, place); the place is 0 for a service as such, and for a node."""


class Queue:
    """The services that one step has to look at, the lowest id first, and which places of each. What it does
    not come to in one plan waits here for the next, at no cost."""

    __slots__ = ("_ids", "_places")

    def __init__(self) -> None:
        self._ids: list[str] = []
        self._places: dict[str, Set[SlotKey]] = {}

    def put(self, service_id: str, places: Set[SlotKey] = frozenset()) -> None:
        """Look at these places, too."""
        known = self._places.get(service_id)
        if known is None:
            heappush(self._ids, service_id)
        self._places[service_id] = known | places if known else places

    def __iter__(self) -> Iterator[tuple[str, Set[SlotKey]]]:
        """Whoever takes one out has looked at it."""
        while self._ids:
            service_id = heappop(self._ids)
            yield service_id, self._places.pop(service_id)


class Alarms:
    """When steps want to look at services, or at nodes, although nothing has changed."""

    __slots__ = ("_heap", "_set")

    def __init__(self) -> None:
        self._set: dict[str, dict[Waker, int]] = {}
        """By the id of the service or node."""
        self._heap: list[tuple[int, str, Waker]] = []
        """The earliest first; also those that were set anew since, or dropped."""

    def __contains__(self, key: str) -> bool:
        return key in self._set

    def set(self, key: str, waker: Waker, at: int | None) -> None:
        """The step wants to look again at that instant (cluster time, ns), and at no other; None: never."""
        wakes = self._set.get(key)
        if at is None:
            if wakes is not None and wakes.pop(waker, None) is not None and not wakes:
                del self._set[key]
            return
        if wakes is None:
            wakes = self._set[key] = {}
        if wakes.get(waker) != at:
            wakes[waker] = at
            heappush(self._heap, (at, key, waker))

    def drop(self, key: str) -> None:
        """The service or node is gone."""
        self._set.pop(key, None)

    def first(self) -> int | None:
        """The earliest instant."""
        while self._heap:
            at, key, waker = self._heap[0]
            if self._set.get(key, {}).get(waker) == at:
                return at
            heappop(self._heap)
        return None

    def due(self, now: int) -> Iterator[tuple[str, SlotKey]]:
        """The services or nodes to look at by now, and the place of each. They are taken out."""
        while (at := self.first()) is not None and at <= now:
            _, key, waker = heappop(self._heap)
            self.set(key, waker, None)
            yield key, waker[1]
