"""How often a node does what costs the more the more containers it has, and may wait a little.

What belongs here: when the next time may begin. What does not: what is done, and why it is wanted (tasks/worker.py,
network/reconciler.py).
"""

from __future__ import annotations


class Throttle:
    """Each start of a container wants such work; without a rest, a node that starts many does little else.
    `rest` after each time, as a multiple of what it took; `longest`, in seconds, is the most: who answers
    slowly is not to be asked seldom, too. Times are seconds of the loop's clock."""

    def __init__(self, idle_factor: float, max_delay: float) -> None:
        self._idle_factor, self._max_delay = idle_factor, max_delay
        self._next_at = float("-inf")

    def record_run(self, started_at: float, finished_at: float) -> None:
        """It took from `began` to `ended`, what was concluded from it included."""
        self._next_at = finished_at + min(self._idle_factor * (finished_at - started_at), self._max_delay)

    def delay(self, now: float) -> float:
        """How long until it may begin again; 0 where it may."""
        return max(0.0, self._next_at - now)
