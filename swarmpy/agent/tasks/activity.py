"""Measures for how long a starting task has done no work (see `plan.agent.tasks.migration`).

Nothing is persisted, so the idle time starts from zero again after a restart of the daemon.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping

from msgspec.structs import replace

from swarmpy.agent.tasks.readiness import ProcessKey
from swarmpy.model.calls import DONE, Done
from swarmpy.model.streams.activity import (
    INTERVAL,
    READ,
    TELL,
    ActivityReply,
    ActivityRequest,
    DependenciesIdle,
)
from swarmpy.plan.agent.tasks.migration import IdleTime
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets
from swarmpy.streams.calls import Handler, answer

MIN_INTERVAL = 5.0
"""Seconds between two readings of one container."""
NEWS_LIFETIME = 3 * INTERVAL
"""Seconds for which the leader's report on the idle time of a task's dependencies is valid. Without a valid
report, the dependencies count as working.
"""


class ActivityMonitor:
    """Reads the CPU and disk totals of containers whenever the worker lists them.

    It also serves the leader's calls, which ask for such totals and report the idle times of dependencies.
    """

    def __init__(self, sockets: Sockets, container_of: Callable[[str], Container | None]) -> None:
        self._sockets = sockets
        self._container_of = container_of
        self._idle: dict[ProcessKey, IdleTime] = {}
        self._news: Mapping[str, float] = {}
        self._news_expire_at = 0.0

    async def update(self, containers: Iterable[Container]) -> None:
        """Take a reading of each of `containers` that is due for one, and forget all other containers."""
        now = asyncio.get_running_loop().time()
        keys = [(one.id, one.pid) for one in containers if one.alive and one.pid]
        self._idle = {key: self._idle.get(key, IdleTime()) for key in keys}
        for key, idle in self._idle.items():
            if not idle.readings or now - idle.readings[-1].at >= MIN_INTERVAL:
                self._idle[key] = idle.after(now, await self._sockets.activity(key[1]))

    def annotate(self, container: Container) -> Container:
        """Return the container with its idle time as of the last reading, and that of its dependencies."""
        idle = self._idle.get((container.id, container.pid))
        if idle is None:
            return container
        is_current = asyncio.get_running_loop().time() < self._news_expire_at
        others = self._news.get(container.task_id, 0.0) if is_current else 0.0
        return replace(container, idle_for=idle.seconds, dependencies_idle_for=others)

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [answer(READ, self._read), answer(TELL, self._take_news)]

    async def _read(self, request: ActivityRequest) -> ActivityReply:
        found = {}
        for key in request.tasks:
            container = self._container_of(key)
            if container and container.pid and (totals := await self._sockets.activity(container.pid)):
                found[key] = totals
        return ActivityReply(tasks=found)

    async def _take_news(self, news: DependenciesIdle) -> Done:
        self._news = news.tasks
        self._news_expire_at = asyncio.get_running_loop().time() + NEWS_LIFETIME
        return DONE
