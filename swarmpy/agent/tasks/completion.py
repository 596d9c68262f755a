"""Watches the tasks that may complete (see `plan.orchestrator.completion`) for listeners and signals.

A process counts as having exited by itself only if the Engine's events were being read when it exited, and no
event reported a signal to it. Watching resumes after a restart of the daemon or of the Engine. But a process
that exits during such a restart is not known to have finished its work.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from math import inf

from msgspec.structs import replace

from swarmpy.model.labels.namespaces import NETWORK, shared_by
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.specs import SECOND, template_view
from swarmpy.plan.agent.tasks.model import Container, LocalTask
from swarmpy.ports import NodeClock, Sockets

MIN_INTERVAL, MAX_INTERVAL = 0.25, 600.0
INTERVAL_SHARE = 1 / 16
"""The interval between checks for a listener is this share of the process's age, within the limits above.
Checks can become rare, because a server starts to listen early, and a background worker never does.
"""


class CompletionMonitor:
    """Finds out whether a task has listened on a socket, and whether its process has exited by itself.

    `container_of` finds a task's container in the last listing, and `wake` requests a new plan. Times are
    those of the event loop.
    """

    def __init__(
        self,
        sockets: Sockets,
        clock: NodeClock,
        container_of: Callable[[str], Container | None],
        wake: Callable[[], None],
    ) -> None:
        self._sockets = sockets
        self._clock = clock
        self._container_of = container_of
        self._wake = wake
        self._watches: dict[str, asyncio.Task[None]] = {}
        """By task ID, the asyncio task that polls for a listener. It ends once it has found one."""
        self._witnessed: dict[str, float] = {}
        """By container ID, a time since which the container's events have been read without interruption."""
        self._signalled: dict[str, float] = {}
        self._blind_until = -inf

    def record_start(self, container_id: str) -> None:
        """Record that the worker has started a container, which may exit before it is listed."""
        now = asyncio.get_running_loop().time()
        self._signalled.pop(container_id, None)
        if now > self._blind_until:
            self._witnessed[container_id] = now

    def record_signal(self, container_id: str) -> None:
        """Record that the Engine has sent a signal to a container's process."""
        self._signalled[container_id] = asyncio.get_running_loop().time()

    def record_gap(self, seconds: float = inf) -> None:
        """Record that events may be missed for the next `seconds`, so that a signal could go unnoticed."""
        self._blind_until = max(self._blind_until, asyncio.get_running_loop().time() + seconds)
        self._witnessed.clear()

    def record_listing(self, containers: Sequence[Container], requested_at: float) -> None:
        """Record a container listing that was requested at `requested_at`, and forget removed containers.

        If the listing was requested after the last interruption of events, its running containers count as
        watched from then on.
        """
        listed = {one.id for one in containers}
        for known in (self._witnessed, self._signalled):
            for key in [key for key, at in known.items() if key not in listed and at < requested_at]:
                del known[key]
        if requested_at > self._blind_until:
            self._witnessed |= {one.id: requested_at for one in containers if one.alive}

    def watch(self, tasks: Mapping[str, LocalTask], containers: Sequence[Container]) -> None:
        """Look for listeners in the running containers of the tasks that may complete, and in no others."""
        for key in [key for key in self._watches if not _may_complete(tasks.get(key))]:
            self._watches.pop(key).cancel()
        for one in containers:
            if one.task_id not in self._watches and _may_complete(tasks.get(one.task_id)) and one.alive:
                age = max(0, self._clock.now() - one.started_at) / SECOND if one.started_at else 0.0
                watch = self._await_listener(tasks[one.task_id], age)
                self._watches[one.task_id] = asyncio.create_task(watch, name="completion")

    def annotate(self, container: Container) -> Container:
        """Return the container with `has_listened` or `is_own_exit` set, if either has been observed."""
        if (watch := self._watches.get(container.task_id)) is not None and watch.done():
            return replace(container, has_listened=True)
        if container.alive or container.id not in self._witnessed or container.id in self._signalled:
            return container
        return replace(container, is_own_exit=True)

    async def _await_listener(self, local: LocalTask, age: float) -> None:
        template = template_view(local.assigned.template)
        on_host = any(one.target == "host" for one in template.networks)
        shares_network = on_host or NETWORK in shared_by(template.container.labels).namespaces
        while not await self._listens(self._container_of(local.id), shares_network=shares_network):
            interval = min(max(MIN_INTERVAL, age * INTERVAL_SHARE), MAX_INTERVAL)
            await asyncio.sleep(interval)
            age += interval
        self._wake()

    async def _listens(self, container: Container | None, *, shares_network: bool) -> bool:
        if container is None or not container.alive:
            return False
        return await self._sockets.is_server(container.pid, shares_network=shares_network)


def _may_complete(local: LocalTask | None) -> bool:
    if local is None or local.status.state in TERMINAL:
        return False
    return local.assigned.may_complete and not local.status.has_listened
