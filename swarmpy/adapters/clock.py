"""The system's clock and chance.

What belongs here: ports.Clock and ports.Entropy over the operating system. What does not: timers (asyncio).
"""

from __future__ import annotations

import os
import secrets
import time

from swarmpy.ports import Instant


class SystemClock:
    """The machine's clocks."""

    def now(self) -> Instant:
        """Wall clock, nanoseconds since the epoch."""
        return time.time_ns()

    monotonic = staticmethod(time.monotonic)
    """Seconds since boot or so; never decreases. The log asks for it dozens of times in each turn."""

    def boot_time(self) -> Instant:
        """When the machine was started, by the wall clock."""
        return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


class SystemEntropy:
    """The kernel's randomness."""

    def __init__(self) -> None:
        self._random = secrets.SystemRandom()

    def token(self, size: int) -> bytes:
        """`size` unpredictable bytes."""
        return os.urandom(size)

    def uniform(self, low: float, high: float) -> float:
        """A float drawn uniformly from [low, high)."""
        return self._random.uniform(low, high)
