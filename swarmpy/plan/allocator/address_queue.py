"""FIFO queues of tasks waiting for addresses, grouped by identical requests.

If the head of a queue gets no address and its error is unchanged, the same holds for the rest. Thousands of
tasks waiting on a full network therefore cost no more to plan than one.
"""

from collections.abc import Callable, Hashable, Iterator
from operator import attrgetter

from swarmpy.model.objects import Task

fifo_key: Callable[[Task], tuple[int, int, str]] = attrgetter("created_at", "slot", "id")
"""Sort key for first-come, first-served order."""


def _group_key(task: Task) -> Hashable:
    """Return the task's queue key: its request and status. A partly allocated task gets its own queue."""
    status = task.status
    return (
        task.id if task.networks else (task.template, task.endpoint, status.state, status.message, status.err)
    )


class AddressQueue:
    """Tasks waiting for addresses, maintained incrementally."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, dict[str, Task]] = {}
        self._unsorted: set[Hashable] = set()

    def __bool__(self) -> bool:
        return bool(self._queues)

    def add(self, task: Task) -> None:
        """Enqueue a task."""
        key = _group_key(task)
        queue = self._queues.setdefault(key, {})
        if queue and fifo_key(task) < fifo_key(next(reversed(queue.values()))):
            self._unsorted.add(key)
        queue[task.id] = task

    def remove(self, task: Task) -> bool:
        """Dequeue a task, which must be passed as it was added. Return False if it was not queued."""
        key = _group_key(task)
        queue = self._queues.get(key)
        if queue is None or queue.pop(task.id, None) is None:
            return False
        if not queue:
            del self._queues[key]
            self._unsorted.discard(key)
        return True

    def queues(self) -> list[Iterator[Task]]:
        """Return the non-empty queues, each ordered by `fifo_key`."""
        while self._unsorted:
            key = self._unsorted.pop()
            self._queues[key] = {task.id: task for task in sorted(self._queues[key].values(), key=fifo_key)}
        return [iter(queue.values()) for queue in self._queues.values()]
