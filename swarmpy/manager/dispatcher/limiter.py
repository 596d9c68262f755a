"""Limit on the work done per event loop iteration.

One change can wake thousands of sessions. Serving them all in one iteration would block the event loop and
delay Raft messages from the other managers.
"""

import asyncio
from collections import deque
from collections.abc import Generator

from swarmpy.plan.types import IncrementalWork


class TickLimiter:
    """Admits at most `limit` callers per event loop iteration, in FIFO order."""

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._admitted = 0
        self._queue: deque[asyncio.Future[None]] = deque()

    async def wait(self) -> None:
        """Wait for a permit. Returns immediately if one is left in this iteration."""
        loop = asyncio.get_running_loop()
        if self._admitted < self._limit and not self._queue:
            if not self._admitted:
                loop.call_soon(self._next_tick)
            self._admitted += 1
            return
        waiter = loop.create_future()
        self._queue.append(waiter)
        await waiter

    async def run_steps[T](self, steps: Generator[None, None, T]) -> T:
        """Run a generator to completion, taking one permit per step, and return its result."""
        work = IncrementalWork(steps)
        for _ in work:
            await self.wait()
        return work.result

    def _next_tick(self) -> None:
        self._admitted = 0
        while self._queue and self._admitted < self._limit:
            waiter = self._queue.popleft()
            if not waiter.done():  # the waiter may have been cancelled
                waiter.set_result(None)
                self._admitted += 1
        if self._admitted:
            asyncio.get_running_loop().call_soon(self._next_tick)
