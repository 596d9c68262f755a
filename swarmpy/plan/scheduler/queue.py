"""A line: who is to be looked at, in order. Whom one plan does not come to keeps his place at no cost.

What belongs here: keeping the order. What does not: who stands in which line (pending.py, placement.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Set
from heapq import heappop, heappush
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)

YIELD_EVERY = 1000
"""Members that are given their places in one go."""


class PriorityQueue(Generic[K]):
    """Members by their `turn`, the lowest first, and equals by themselves. Turns are asked for when the line
    is arranged: to join it costs no more than to join a set."""

    __slots__ = ("_heap", "_priority", "_unsorted", "members")

    def __init__(self, priority: Callable[[K], int]) -> None:
        self.members: set[K] = set()
        self._priority = priority
        self._unsorted: set[K] = set()
        """Members without a place yet."""
        self._heap: list[tuple[int, K]] = []
        """Also the places of those who have left, or have another one since."""

    def put(self, key: K) -> None:
        """One who is new, or whose turn may be another now."""
        self.members.add(key)
        self._unsorted.add(key)

    def add_all(self, keys: Set[K]) -> None:
        """Those who are members already keep their places."""
        new = keys - self.members
        self.members |= new
        self._unsorted |= new

    def discard(self, key: K) -> None:
        """He leaves, if he is there."""
        self.members.discard(key)
        self._unsorted.discard(key)
        if not self.members:
            self._heap.clear()

    def sort(self) -> Iterator[None]:
        """Give all members their places, in portions."""
        unsorted, self._unsorted = self._unsorted, set()
        for count, key in enumerate(unsorted, 1):
            heappush(self._heap, (self._priority(key), key))
            if count % YIELD_EVERY == 0:
                yield

    def __iter__(self) -> Iterator[K]:
        """Take out, one by one, those who were arranged; not who came or came back since."""
        while self._heap:
            priority, key = heappop(self._heap)
            if key in self.members and key not in self._unsorted and priority == self._priority(key):
                self.members.remove(key)
                yield key


class SchedulingQueues(Generic[K]):
    """The two things that one who waits for a node may be owed. Who is in neither line fits nowhere and has
    been told why."""

    __slots__ = ("unexplained", "untried")

    def __init__(self, priority: Callable[[K], int]) -> None:
        self.untried = PriorityQueue(priority)
        """Who may fit somewhere."""
        self.unexplained = PriorityQueue(priority)
        """Who may have another reason to wait than he was told."""

    def requeue(self, key: K) -> None:
        """He is new, or not as he was: all begins again."""
        self.unexplained.discard(key)
        self.untried.put(key)

    def discard(self, key: K) -> None:
        """He waits no more."""
        self.untried.discard(key)
        self.unexplained.discard(key)
