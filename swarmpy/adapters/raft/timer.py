"""One alarm for many turns: most of them are over long before it would ring.

What belongs here: ringing in time. What does not: when that is (consensus/core.py), and what then happens (driver.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

_TIMER_RESOLUTION = 0.001
"""Seconds by which it may ring too early: timers of uvloop are no more exact."""


class DeadlineTimer:
    """Calls `ring` when it is due. A timer for each time that it is set would cost more than one that goes
    off too early now and then, and is set anew."""

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._timer: asyncio.TimerHandle | None = None
        self._scheduled_at = self._deadline = (
            0.0  # the timer knows it, but for uvloop's below half a millisecond
        )

    def set(self, delay: float) -> None:
        """It is due in so many seconds, whatever was said before."""
        self._deadline = asyncio.get_running_loop().time() + delay
        if self._timer is None or self._scheduled_at > self._deadline:
            self._schedule()

    def cancel(self) -> None:
        """It does not ring."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _schedule(self) -> None:
        self.cancel()
        self._timer, self._scheduled_at = (
            asyncio.get_running_loop().call_at(self._deadline, self._on_timer),
            self._deadline,
        )

    def _on_timer(self) -> None:
        self._timer = None
        if self._deadline - asyncio.get_running_loop().time() > _TIMER_RESOLUTION:
            self._schedule()
        else:
            self._callback()
