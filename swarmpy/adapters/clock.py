"""ports.Clock and ports.Entropy backed by the operating system."""

from __future__ import annotations

import os
import secrets
import time

from swarmpy.ports import Instant


class SystemClock:
    """The system's wall and monotonic clocks."""

    def now(self) -> Instant:
        """Return the wall clock time in nanoseconds since the epoch."""
        return time.time_ns()

    monotonic = staticmethod(time.monotonic)
    """Monotonic time in seconds. Bound directly, because Raft calls it dozens of times per loop iteration."""

    def boot_time(self) -> Instant:
        """Return the wall clock time at which the host booted."""
        return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME)


class SystemEntropy:
    """Randomness from the kernel's CSPRNG."""

    def __init__(self) -> None:
        self._random = secrets.SystemRandom()

    def token(self, size: int) -> bytes:
        """Return `size` cryptographically secure random bytes."""
        return os.urandom(size)

    def uniform(self, low: float, high: float) -> float:
        """Return a float drawn uniformly from [low, high)."""
        return self._random.uniform(low, high)
