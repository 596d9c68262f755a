"""Turns: many that want to do something at the same moment do it a few at a time.

A change may concern thousands of sessions, and what is done for each takes a moment in which the event loop
does nothing else: all of them in one turn of the loop would keep it from hearing the other managers.
What does not belong here: what they do (dispatcher.py).
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Generator
from typing import TypeVar

from swarmpy.plan.types import IncrementalWork

T = TypeVar("T")


class TickLimiter:
    """Lets `most` go on in each turn of the event loop, first come, first served."""

    def __init__(self, limit: int) -> None:
        self._limit, self._admitted = limit, 0
        self._queue: deque[asyncio.Future[None]] = deque()

    async def wait(self) -> None:
        """Go on at once, or in one of the next turns of the loop."""
        loop = asyncio.get_running_loop()
        if self._admitted < self._limit and not self._queue:
            if not self._admitted:
                loop.call_soon(self._next_tick)
            self._admitted += 1
            return
        waiter = loop.create_future()
        self._queue.append(waiter)
        await waiter

    async def run_steps(self, steps: Generator[None, None, T]) -> T:
        """Go through work in portions to its result. Each portion counts like one who waits."""
        work = IncrementalWork(steps)
        for _ in work:
            await self.wait()
        return work.result

    def _next_tick(self) -> None:
        self._admitted = 0
        while self._queue and self._admitted < self._limit:
            waiter = self._queue.popleft()
            if not waiter.done():  # whoever waited may have been cancelled
                waiter.set_result(None)
                self._admitted += 1
        if self._admitted:
            asyncio.get_running_loop().call_soon(self._next_tick)
