"""Counting of containers' listeners, for as long as the plans ask (see `plan.agent.tasks.listeners`)."""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from msgspec.structs import replace

from swarmpy.agent.tasks.readiness import IDLE_FACTOR, ProcessKey
from swarmpy.plan.agent.tasks.listeners import AwaitListeners, Listeners
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets


@dataclass(slots=True)
class _Watch:
    wait: AwaitListeners
    deadline: float = inf
    count: int | None = None
    changed_at: float | None = None
    """None before the first reading."""
    poller: asyncio.Task[None] | None = None

    @property
    def is_open(self) -> bool:
        """Whether another reading is needed."""
        return self.changed_at is None or (self.deadline < inf and (self.count or 0) < self.wait.minimum)


class ListenerMonitor:
    """Polls the awaited containers. `wake` requests a new plan."""

    def __init__(self, sockets: Sockets, wake: Callable[[], None]) -> None:
        self._sockets = sockets
        self._wake = wake
        self._watches: dict[ProcessKey, _Watch] = {}

    def annotate(self, container: Container) -> Container:
        """Return the container with its latest reading."""
        watch = self._watches.get((container.id, container.pid))
        if watch is None or watch.changed_at is None:
            return container
        unchanged_for = asyncio.get_running_loop().time() - watch.changed_at
        return replace(container, listeners=Listeners(watch.count, unchanged_for))

    def set_awaited(self, waits: Iterable[AwaitListeners]) -> None:
        """Replace the set of waits, and forget the readings of all other containers."""
        earlier = self._watches
        self._watches = {}
        for key, wait in {(one.container_id, one.pid): one for one in waits}.items():
            watch = self._watches[key] = earlier.pop(key, _Watch(wait))
            watch.wait = wait
            watch.deadline = asyncio.get_running_loop().time() + wait.timeout if wait.timeout else inf
            if watch.is_open and (watch.poller is None or watch.poller.done()):
                watch.poller = asyncio.create_task(self._poll(watch), name="count-listeners")
        for watch in earlier.values():
            if watch.poller is not None:
                watch.poller.cancel()

    async def _poll(self, watch: _Watch) -> None:
        clock = asyncio.get_running_loop().time
        while watch.is_open:
            started = clock()
            count = await self._sockets.count_listeners(watch.wait.pid)
            if watch.changed_at is None or count != watch.count:
                watch.count = count
                watch.changed_at = clock()
                self._wake()
            if clock() >= watch.deadline:
                watch.deadline = inf
                self._wake()
            await asyncio.sleep(max(watch.wait.interval, IDLE_FACTOR * (clock() - started)))
