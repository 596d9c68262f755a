"""Health checks of starting tasks, for which the Engine would first wait a whole interval.

Level-triggered: each plan replaces the set of checks (see `readiness.early_check`). Only a pass has an
effect, so no task is stopped sooner than the Engine's own checks would have it.
"""

import asyncio
from collections.abc import Callable, Iterable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.agent.limiter import ConcurrencyLimiter
from swarmpy.agent.tasks.readiness import ProcessKey
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.plan.agent.tasks.readiness import AwaitCheck
from swarmpy.ports import Engine, EngineError, Sockets

MIN_PAUSE, MAX_PAUSE = 0.2, 10.0
MAX_PORT_PAUSE = 1.0
BACKOFF = 0.05
"""The pause after an attempt, as a part of the time since the first one."""
MAX_CONCURRENT = 4
MAX_HOLD_TIME = 2.0
"""Seconds after which a check that hangs no longer keeps others waiting."""


class EarlyChecks:
    """Repeats each awaited check until it passes. `wake` requests a new plan."""

    def __init__(self, engine: Engine, sockets: Sockets, wake: Callable[[], None]) -> None:
        self._engine = engine
        self._sockets = sockets
        self._wake = wake
        self._limiter = ConcurrencyLimiter(MAX_CONCURRENT, MAX_HOLD_TIME)
        self._running: dict[ProcessKey, asyncio.Task[None]] = {}
        self._passed: set[ProcessKey] = set()

    def update(self, containers: Iterable[Container]) -> None:
        """Forget the processes that have ended, or that the Engine has judged."""
        self._passed &= {(one.id, one.pid) for one in containers if one.health == "starting"}

    def annotate(self, container: Container) -> Container:
        """Return the container as healthy if it has passed."""
        if container.health == "starting" and (container.id, container.pid) in self._passed:
            return replace(container, health="healthy")
        return container

    def set_awaited(self, waits: Iterable[AwaitCheck]) -> None:
        """Replace the set of checks."""
        earlier = self._running
        self._running = {}
        for key, wait in {(one.container_id, one.pid): one for one in waits}.items():
            task = earlier.pop(key, None)
            if task is None or task.done():
                task = asyncio.create_task(self._repeat(wait), name="early-check")
            self._running[key] = task
        for task in earlier.values():
            task.cancel()

    async def _repeat(self, wait: AwaitCheck) -> None:
        clock = asyncio.get_running_loop().time
        began = clock()
        while wait.ports:
            if (await self._sockets.listening_ports({wait.pid: wait.ports})).get(wait.pid):
                break
            await asyncio.sleep(min(MAX_PORT_PAUSE, max(MIN_PAUSE, BACKOFF * (clock() - began))))
        began = clock()
        longest = 0.0
        while True:
            async with self._limiter.acquire():
                started = clock()
                with suppress(EngineError):
                    if await self._engine.check_health(wait.container_id, longest):
                        break
            took = clock() - started
            longest = max(longest, took)
            await asyncio.sleep(min(MAX_PAUSE, max(MIN_PAUSE, 2 * took, BACKOFF * (clock() - began))))
        self._passed.add((wait.container_id, wait.pid))
        self._wake()
