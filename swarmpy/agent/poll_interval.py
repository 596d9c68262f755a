"""Duty-cycle throttling for deferrable work whose cost grows with the number of containers."""

from __future__ import annotations


class Throttle:
    """Enforces an idle period after each run, so that a burst of container starts cannot saturate the node.

    The period is `idle_factor` times the run's duration, capped at `max_delay` so that a slow Engine or
    kernel is still polled often. Times are seconds on the event loop's clock.
    """

    def __init__(self, idle_factor: float, max_delay: float) -> None:
        self._idle_factor, self._max_delay = idle_factor, max_delay
        self._next_at = float("-inf")

    def record_run(self, started_at: float, finished_at: float) -> None:
        """Record a run, including the time spent processing its result."""
        self._next_at = finished_at + min(self._idle_factor * (finished_at - started_at), self._max_delay)

    def delay(self, now: float) -> float:
        """Return the seconds until the next run may start, or 0."""
        return max(0.0, self._next_at - now)
