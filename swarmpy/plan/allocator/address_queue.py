"""Lacking: the tasks that wait for their addresses, in queues of those who are alike.

Where the first of a queue gets no address and knows why, the same is so of all behind it: thousands that wait
for a full network cost a plan no more than one.
What belongs here: keeping the queues. What does not: who gets which address (addresses.py).
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from operator import attrgetter

from swarmpy.model.objects import Task

fifo_key: Callable[[Task], tuple[int, int, str]] = attrgetter("created_at", "slot", "id")
"""First come, first served."""


def _group_key(task: Task) -> Hashable:
    """What it asks for and what it was told. One that has some of its addresses is like no other."""
    status = task.status
    return (
        task.id if task.networks else (task.template, task.endpoint, status.state, status.message, status.err)
    )


class AddressQueue:
    """Kept up to date by the tasks that changed."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, dict[str, Task]] = {}
        self._unsorted: set[Hashable] = set()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, task: Task) -> None:
        """It begins to wait."""
        queue = self._queues.setdefault(key := _group_key(task), {})
        if queue and fifo_key(task) < fifo_key(next(reversed(queue.values()))):
            self._unsorted.add(key)
        queue[task.id] = task

    def remove(self, task: Task) -> bool:
        """It waits no more, or not as it was added. False: it was not here."""
        queue = self._queues.get(key := _group_key(task))
        if queue is None or queue.pop(task.id, None) is None:
            return False
        if not queue:
            del self._queues[key]
            self._unsorted.discard(key)
        return True

    def queues(self) -> list[Iterator[Task]]:
        """Each by `turn_of`; none is empty."""
        while self._unsorted:
            key = self._unsorted.pop()
            self._queues[key] = {task.id: task for task in sorted(self._queues[key].values(), key=fifo_key)}
        return [iter(queue.values()) for queue in self._queues.values()]
