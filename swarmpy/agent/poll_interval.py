"""Duty-cycle throttling for deferrable work that is costly with many containers or on a slow machine."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager


class Throttle:
    """Enforces an idle period after each run, so that a burst of container starts cannot saturate the node.

    The period is `idle_factor` times the run's duration, capped at `max_delay` so that a slow Engine or
    kernel is still polled often. Times are seconds on the event loop's clock.
    """

    def __init__(self, idle_factor: float, max_delay: float) -> None:
        self._idle_factor = idle_factor
        self._max_delay = max_delay
        self._next_at = float("-inf")

    def record_run(self, started_at: float, finished_at: float) -> None:
        """Record a run, including the time spent processing its result."""
        self._next_at = finished_at + min(self._idle_factor * (finished_at - started_at), self._max_delay)

    def delay(self, now: float) -> float:
        """Return the seconds until the next run may start, or 0."""
        return max(0.0, self._next_at - now)

    def is_due(self) -> bool:
        """Return whether the next run may start."""
        return not self.delay(asyncio.get_running_loop().time())

    @contextmanager
    def run(self) -> Iterator[None]:
        """Record the block as a run."""
        clock = asyncio.get_running_loop().time
        started = clock()
        yield
        self.record_run(started, clock())


def drift_throttle(max_delay: float) -> Throttle:
    """Return the throttle for a periodic check. The daemon has priority over the Engine and the containers,
    so on a slow machine such checks would starve them.
    """
    return Throttle(idle_factor=30.0, max_delay=max_delay)
