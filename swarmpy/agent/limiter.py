"""Turns at something that a node does few of at a time.

What belongs here: what may hold up the others, and for how long. What does not: how many there are
(tasks/executor.py).
"""

from __future__ import annotations

import asyncio
import itertools
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager

MAX_HOLD_TIME = 30.0
"""Seconds for which a turn surely holds up others. What hangs (a mount, say) must not do so for ever. But
where the whole machine is slow, more at a time would only make it slower."""


class ConcurrencyLimiter:
    """`many` at a time, in the order in which they were asked for. A turn that takes longer than the
    patience counts no more once one that began after it has ended. Where nothing ends for that long, one more
    goes on."""

    def __init__(self, limit: int, max_hold: float = MAX_HOLD_TIME) -> None:
        self._limit, self._max_hold = limit, max_hold
        self._active: dict[int, float] = {}
        """When each turn that counts began, by its number."""
        self._tickets = itertools.count()
        self._waiters: deque[asyncio.Future[int]] = deque()
        self._last_progress = 0.0
        """When one last began or ended."""
        self._stall_timer: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def acquire(self) -> AsyncGenerator[None]:
        """One turn: waits until there is room."""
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
            if not waiter.done():  # whoever waited may have been cancelled
                ticket = next(self._tickets)
                self._active[ticket] = self._last_progress = now
                waiter.set_result(ticket)

    def _check_stalled(self, last_progress: float) -> None:
        """While anybody waits: let one more go on where nothing has moved since."""
        if self._last_progress == last_progress:
            self._admit(len(self._active) + 1)
        deadline, loop = self._last_progress + self._max_hold, asyncio.get_running_loop()
        self._stall_timer = (
            loop.call_at(deadline, self._check_stalled, self._last_progress) if self._waiters else None
        )
