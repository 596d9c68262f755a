"""A deadline timer that is cheap to postpone, as the driver does on most iterations."""

import asyncio
from collections.abc import Callable

_TIMER_RESOLUTION = 0.001
"""How early the timer may fire, in seconds: the resolution of uvloop's timers."""


class DeadlineTimer:
    """Calls `callback` at the deadline.

    Postponing the deadline keeps the existing loop timer, which reschedules itself if it fires early. That is
    cheaper than a new timer for every `set`.
    """

    def __init__(self, callback: Callable[[], None]) -> None:
        self._callback = callback
        self._timer: asyncio.TimerHandle | None = None
        self._scheduled_at = self._deadline = 0.0  # uvloop's handle lacks this for delays under 0.5 ms

    def set(self, delay: float) -> None:
        """Set the deadline to `delay` seconds from now, replacing the previous one."""
        self._deadline = asyncio.get_running_loop().time() + delay
        if self._timer is None or self._scheduled_at > self._deadline:
            self._schedule()

    def cancel(self) -> None:
        """Cancel the timer."""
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
