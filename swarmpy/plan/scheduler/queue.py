"""A line: who is to be looked at, in order. Whom one plan does not come to keeps his place at no cost.

What belongs here: keeping the order. What does not: who stands in which line (pending.py, placement.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator, Set
from heapq import heappop, heappush
from typing import Generic, TypeVar

K = TypeVar("K", bound=Hashable)

PORTION = 1000
"""Members that are given their places in one go."""


class Line(Generic[K]):
    """Members by their `turn`, the lowest first, and equals by themselves. Turns are asked for when the line
    is arranged: to join it costs no more than to join a set."""

    __slots__ = ("_heap", "_loose", "_turn", "members")

    def __init__(self, turn: Callable[[K], int]) -> None:
        self.members: set[K] = set()
        self._turn = turn
        self._loose: set[K] = set()
        """Members without a place yet."""
        self._heap: list[tuple[int, K]] = []
        """Also the places of those who have left, or have another one since."""

    def put(self, one: K) -> None:
        """One who is new, or whose turn may be another now."""
        self.members.add(one)
        self._loose.add(one)

    def add(self, several: Set[K]) -> None:
        """Those who are members already keep their places."""
        new = several - self.members
        self.members |= new
        self._loose |= new

    def discard(self, one: K) -> None:
        """He leaves, if he is there."""
        self.members.discard(one)
        self._loose.discard(one)
        if not self.members:
            self._heap.clear()

    def arrange(self) -> Iterator[None]:
        """Give all members their places, in portions."""
        loose, self._loose = self._loose, set()
        for count, one in enumerate(loose, 1):
            heappush(self._heap, (self._turn(one), one))
            if count % PORTION == 0:
                yield

    def __iter__(self) -> Iterator[K]:
        """Take out, one by one, those who were arranged; not who came or came back since."""
        while self._heap:
            turn, one = heappop(self._heap)
            if one in self.members and one not in self._loose and turn == self._turn(one):
                self.members.remove(one)
                yield one


class Lines(Generic[K]):
    """The two things that one who waits for a node may be owed. Who is in neither line fits nowhere and has
    been told why."""

    __slots__ = ("unexplained", "untried")

    def __init__(self, turn: Callable[[K], int]) -> None:
        self.untried = Line(turn)
        """Who may fit somewhere."""
        self.unexplained = Line(turn)
        """Who may have another reason to wait than he was told."""

    def renew(self, one: K) -> None:
        """He is new, or not as he was: all begins again."""
        self.unexplained.discard(one)
        self.untried.put(one)

    def discard(self, one: K) -> None:
        """He waits no more."""
        self.untried.discard(one)
        self.unexplained.discard(one)
