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

PATIENCE = 30.0
"""Seconds for which a turn surely holds up others. What hangs (a mount, say) must not do so for ever. But
where the whole machine is slow, more at a time would only make it slower."""


class Turns:
    """`many` at a time, in the order in which they were asked for. A turn that takes longer than the
    patience counts no more once one that began after it has ended. Where nothing ends for that long, one more
    goes on."""

    def __init__(self, many: int, patience: float = PATIENCE) -> None:
        self._many, self._patience = many, patience
        self._began: dict[int, float] = {}
        """When each turn that counts began, by its number."""
        self._numbers = itertools.count()
        self._waiting: deque[asyncio.Future[int]] = deque()
        self._moved = 0.0
        """When one last began or ended."""
        self._watch: asyncio.TimerHandle | None = None

    @asynccontextmanager
    async def turn(self) -> AsyncGenerator[None]:
        """One turn: waits until there is room."""
        loop = asyncio.get_running_loop()
        waiting: asyncio.Future[int] = loop.create_future()
        self._waiting.append(waiting)
        self._go_on(self._many)
        if self._watch is None and self._waiting:
            self._watch = loop.call_later(self._patience, self._look, self._moved)
        try:
            await waiting
            yield
        finally:
            if waiting.done() and not waiting.cancelled():
                self._end(waiting.result())

    def _end(self, number: int) -> None:
        now = self._moved = asyncio.get_running_loop().time()
        self._began.pop(number, None)
        for earlier in [
            one for one, at in self._began.items() if one < number and now - at >= self._patience
        ]:
            del self._began[earlier]
        self._go_on(self._many)

    def _go_on(self, most: int) -> None:
        now = asyncio.get_running_loop().time()
        while self._waiting and len(self._began) < most:
            waiting = self._waiting.popleft()
            if not waiting.done():  # whoever waited may have been cancelled
                number = next(self._numbers)
                self._began[number] = self._moved = now
                waiting.set_result(number)

    def _look(self, before: float) -> None:
        """While anybody waits: let one more go on where nothing has moved since."""
        if self._moved == before:
            self._go_on(len(self._began) + 1)
        due, loop = self._moved + self._patience, asyncio.get_running_loop()
        self._watch = loop.call_at(due, self._look, self._moved) if self._waiting else None
