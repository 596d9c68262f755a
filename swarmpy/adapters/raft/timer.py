"""One alarm for many turns: most of them are over long before it would ring.

What belongs here: ringing in time. What does not: when that is (consensus/core.py), and what then happens (driver.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

_EXACT = 0.001
"""Seconds by which it may ring too early: timers of uvloop are no more exact."""


class Alarm:
    """Calls `ring` when it is due. A timer for each time that it is set would cost more than one that goes
    off too early now and then, and is set anew."""

    def __init__(self, ring: Callable[[], None]) -> None:
        self._ring = ring
        self._timer: asyncio.TimerHandle | None = None
        self._at = self._due = 0.0  # the timer knows it, but for uvloop's below half a millisecond

    def set(self, delay: float) -> None:
        """It is due in so many seconds, whatever was said before."""
        self._due = asyncio.get_running_loop().time() + delay
        if self._timer is None or self._at > self._due:
            self._start()

    def silence(self) -> None:
        """It does not ring."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _start(self) -> None:
        self.silence()
        self._timer, self._at = asyncio.get_running_loop().call_at(self._due, self._goes_off), self._due

    def _goes_off(self) -> None:
        self._timer = None
        if self._due - asyncio.get_running_loop().time() > _EXACT:
            self._start()
        else:
            self._ring()
