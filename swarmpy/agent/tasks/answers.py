"""Probing of routed tasks until they answer (see `plan.agent.tasks.answers`).

Level-triggered: each plan replaces the set of probes. Nothing is persisted, so after a restart of the daemon
a starting task gets its full timeout again.
"""

import asyncio
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.route_probes import NO_ANSWER, Answer, Probe, passes
from swarmpy.plan.agent.tasks.answers import AwaitAnswer, Observation
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Sockets

PROBE_TIMEOUT = 60.0
"""Seconds to wait for one answer. A server that is starting usually leaves the request in its queue."""
MIN_INTERVAL, MAX_STARTING_INTERVAL, MAX_INTERVAL = 0.1, 1.0, 3600.0
BACKOFF = 0.25
"""The pause after a probe, as a part of the time since the first one."""

ProcessKey = tuple[str, int]
"""(container ID, PID)."""


@dataclass(slots=True)
class _Series:
    """The probes of one process for one route. Times are those of the event loop."""

    wait: AwaitAnswer
    started_at: float
    changed_at: float
    answer: Answer = NO_ANSWER
    task: asyncio.Task[None] | None = None

    def cancel(self) -> None:
        if self.task is not None:
            self.task.cancel()
            self.task = None


class AnswerMonitor:
    """Sends the probes. `wake` requests a new plan."""

    def __init__(self, sockets: Sockets, wake: Callable[[], None]) -> None:
        self._sockets = sockets
        self._wake = wake
        self._series: dict[ProcessKey, dict[str, _Series]] = {}
        self._timer: asyncio.TimerHandle | None = None

    def update(self, containers: Iterable[Container]) -> None:
        """Forget the processes that are not running in this container listing."""
        alive = {(container.id, container.pid) for container in containers if container.alive}
        for key in [key for key in self._series if key not in alive]:
            for series in self._series.pop(key).values():
                series.cancel()

    def annotate(self, container: Container) -> Container:
        """Return the container with its answers."""
        if not (by_route := self._series.get((container.id, container.pid))):
            return container
        now = asyncio.get_running_loop().time()
        answers = {
            route: Observation(series.answer, now - series.started_at, now - series.changed_at)
            for route, series in by_route.items()
        }
        return replace(container, answers=answers)

    def set_awaited(self, waits: Iterable[AwaitAnswer]) -> None:
        """Replace the set of probes. The answers so far are kept."""
        loop = asyncio.get_running_loop()
        wanted = {((wait.container_id, wait.pid), wait.probe.route): wait for wait in waits}
        for key, by_route in self._series.items():
            for route, series in by_route.items():
                if series.task is not None and (key, route) not in wanted:
                    series.cancel()
        for (key, route), wait in wanted.items():
            series = self._find(key, wait, loop.time())
            series.wait = wait
            series.task = series.task or loop.create_task(self._repeat(series), name=f"probe {route}")
        if self._timer is not None:
            self._timer.cancel()
        timeouts = [wait.timeout for wait in wanted.values() if wait.timeout is not None]
        self._timer = loop.call_later(min(timeouts), self._wake) if timeouts else None

    def _find(self, key: ProcessKey, wait: AwaitAnswer, now: float) -> _Series:
        """Return the series for a wait. It starts over if the route has been given another probe."""
        by_route = self._series.setdefault(key, {})
        series = by_route.get(wait.probe.route)
        if series is None or series.wait.probe != wait.probe:
            if series is not None:
                series.cancel()
            series = by_route[wait.probe.route] = _Series(wait, now, now)
        return series

    async def _repeat(self, series: _Series) -> None:
        loop = asyncio.get_running_loop()
        while True:
            answer = await self._ask(series.wait.pid, series.wait.probe)
            if answer.status != series.answer.status:
                series.changed_at = loop.time()
            if answer != series.answer:
                series.answer = answer
                self._wake()
            if passes(answer.status, series.wait.demand):
                return
            longest = MAX_INTERVAL if series.wait.timeout is None else MAX_STARTING_INTERVAL
            await asyncio.sleep(min(longest, max(MIN_INTERVAL, BACKOFF * (loop.time() - series.started_at))))

    async def _ask(self, pid: int, probe: Probe) -> Answer:
        try:
            async with asyncio.timeout(PROBE_TIMEOUT):
                return await self._sockets.probe(pid, probe)
        except TimeoutError:
            return NO_ANSWER
