"""Watches the first minute of the tasks that may complete (see `plan.orchestrator.completion`).

Only a task that was watched from its start to its exit counts as brief. After a signal, an Engine outage or a
restart of the daemon, its exit may not be its own, so its restart policy applies.
"""

import asyncio
from collections.abc import Callable, Collection

from msgspec.structs import replace

from swarmpy.model.labels.completion import WINDOW
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets

POLL_INTERVAL = 0.25
"""Seconds between checks for a listener."""


class CompletionMonitor:
    """`container_of` finds a task's container in the last listing, and `wake` requests a new plan."""

    def __init__(
        self, sockets: Sockets, container_of: Callable[[str], Container | None], wake: Callable[[], None]
    ) -> None:
        self._sockets = sockets
        self._container_of = container_of
        self._wake = wake
        self._watches: dict[str, asyncio.Task[None]] = {}
        """By task ID. A watch is done once its task has shown that it stays up."""

    def watch(self, task_id: str) -> None:
        """Begin to watch a task whose container has just started."""
        self.forget(task_id)
        self._watches[task_id] = asyncio.create_task(self._watch(task_id), name="completion")

    def forget(self, task_id: str) -> None:
        """Stop watching a task, which then does not count as brief."""
        if watch := self._watches.pop(task_id, None):
            watch.cancel()

    def retain(self, task_ids: Collection[str]) -> None:
        """Forget all other tasks."""
        for key in [key for key in self._watches if key not in task_ids]:
            self.forget(key)

    def annotate(self, container: Container) -> Container:
        """Return the container with what its watch has shown so far."""
        watch = self._watches.get(container.task_id)
        return container if watch is None else replace(container, stays_up=watch.done())

    async def _watch(self, task_id: str) -> None:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + WINDOW
        while loop.time() < deadline:
            container = self._container_of(task_id)
            if container and container.alive and await self._sockets.count_listeners(container.pid):
                break
            await asyncio.sleep(POLL_INTERVAL)
        self._wake()
