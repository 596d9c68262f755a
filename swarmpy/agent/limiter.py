"""A FIFO concurrency limiter that tolerates hung operations."""

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

MAX_HOLD_TIME = 30.0
"""Seconds before a permit may be treated as hung.

A hung operation (a mount, for example) must not block others indefinitely. But if the whole host is slow,
more concurrency would only make it slower.
"""


class ConcurrencyLimiter:
    """Grants up to `limit` permits at a time, in request order.

    A permit held longer than `max_hold` seconds stops counting once a later one is released. If nothing moves
    for `max_hold` seconds, one extra waiter is admitted.
    """

    def __init__(self, limit: int, max_hold: float = MAX_HOLD_TIME) -> None:
        self._limit = limit
        self._max_hold = max_hold
        self._active: dict[int, float] = {}
        """Grant time of each permit that counts against the limit, by ticket."""
        self._tickets = itertools.count()
        self._waiters: deque[asyncio.Future[int]] = deque()
        self._last_progress = 0.0
        """When a permit was last granted or released."""
        self._stall_timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def acquire(self) -> AsyncGenerator[None]:
        """Wait for a permit and hold it for the duration of the block."""
        loop = asyncio.get_running_loop()
        waiter: asyncio.Future[int] = loop.create_future()
        self._waiters.append(waiter)
        self._admit(self._limit)
        if self._stall_timer is None and self._waiters:
            self._stall_timer = loop.call_later(self._max_hold, self._check_stalled, self._last_progress)
        try:
            await waiter
            yield
        finally:
            if waiter.done() and not waiter.cancelled():
                self._release(waiter.result())

    def _release(self, ticket: int) -> None:
        now = self._last_progress = asyncio.get_running_loop().time()
        self._active.pop(ticket, None)
        for earlier in [
            one for one, at in self._active.items() if one < ticket and now - at >= self._max_hold
        ]:
            del self._active[earlier]
        self._admit(self._limit)

    def _admit(self, limit: int) -> None:
        now = asyncio.get_running_loop().time()
        while self._waiters and len(self._active) < limit:
            waiter = self._waiters.popleft()
            if not waiter.done():  # the waiter may have been cancelled
                ticket = next(self._tickets)
                self._active[ticket] = self._last_progress = now
                waiter.set_result(ticket)

    def _check_stalled(self, last_progress: float) -> None:
        """Admit one extra waiter if nothing moved since `last_progress`. Re-arm while any are waiting."""
        if self._last_progress == last_progress:
            self._admit(len(self._active) + 1)
        deadline = self._last_progress + self._max_hold
        loop = asyncio.get_running_loop()
        self._stall_timer = (
            loop.call_at(deadline, self._check_stalled, self._last_progress) if self._waiters else None
        )
