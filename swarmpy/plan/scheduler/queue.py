"""Priority queues for the scheduler. Items that one plan does not reach stay queued at no cost."""

from collections.abc import Callable, Hashable, Iterator, Set
from heapq import heappop, heappush

YIELD_EVERY = 1000
"""Items pushed onto the heap between yields."""


class PriorityQueue[K: Hashable]:
    """A set of keys ordered by ascending `priority`, then by key. Priorities are computed lazily in `sort`,
    so insertion costs the same as for a set.
    """

    __slots__ = ("_heap", "_priority", "_unsorted", "members")

    def __init__(self, priority: Callable[[K], int]) -> None:
        self.members: set[K] = set()
        self._priority = priority
        self._unsorted: set[K] = set()
        """Members not yet on the heap."""
        self._heap: list[tuple[int, K]] = []
        """May contain stale entries for removed or reprioritized members."""

    def put(self, key: K) -> None:
        """Add a key, or mark its priority as changed."""
        self.members.add(key)
        self._unsorted.add(key)

    def add_all(self, keys: Set[K]) -> None:
        """Add keys. Existing members keep their positions."""
        new = keys - self.members
        self.members |= new
        self._unsorted |= new

    def discard(self, key: K) -> None:
        """Remove a key if it is present."""
        self.members.discard(key)
        self._unsorted.discard(key)
        if not self.members:
            self._heap.clear()

    def sort(self) -> Iterator[None]:
        """Push all unsorted members onto the heap, yielding periodically."""
        unsorted = self._unsorted
        self._unsorted = set()
        for count, key in enumerate(unsorted, 1):
            heappush(self._heap, (self._priority(key), key))
            if count % YIELD_EVERY == 0:
                yield

    def __iter__(self) -> Iterator[K]:
        """Pop members in order, skipping those added or re-added since the last `sort`."""
        while self._heap:
            priority, key = heappop(self._heap)
            if key in self.members and key not in self._unsorted and priority == self._priority(key):
                self.members.remove(key)
                yield key


class SchedulingQueues[K: Hashable]:
    """The scheduler's two queues. A pending item that is in neither fits no node and has a current reason."""

    __slots__ = ("unexplained", "untried")

    def __init__(self, priority: Callable[[K], int]) -> None:
        self.untried = PriorityQueue(priority)
        """Items that may fit a node."""
        self.unexplained = PriorityQueue(priority)
        """Items whose recorded pending reason may be stale."""

    def requeue(self, key: K) -> None:
        """Queue a new or changed item for a scheduling attempt."""
        self.unexplained.discard(key)
        self.untried.put(key)

    def discard(self, key: K) -> None:
        """Remove an item from both queues."""
        self.untried.discard(key)
        self.unexplained.discard(key)
