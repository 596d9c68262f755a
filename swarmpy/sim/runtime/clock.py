"""Simulated clocks and random source of a node."""

import random
from collections.abc import Callable

EPOCH_NS = 1_700_000_000 * 1_000_000_000
"""Wall clock at virtual time zero, in nanoseconds since the Unix epoch."""

LONGER_THAN_ANY_RUN = 3600 * 10**9
"""A duration, in nanoseconds, that never elapses in a simulation."""


class SimClock:
    """One node's clocks. The wall clock can be skewed and can jump; the monotonic clock can only drift.

    `skew` is in nanoseconds. `drift` is relative: 1e-4 gains 0.1 ms per second.
    """

    def __init__(self, time: Callable[[], float], *, skew: int = 0, drift: float = 0.0) -> None:
        self._time = time
        self._skew = skew
        self._drift = drift
        self._base = 0.0
        self._since = 0.0
        self._booted_at = time()

    def now(self) -> int:
        """Return the wall clock time in nanoseconds since the epoch."""
        return EPOCH_NS + self._skew + int(self.monotonic() * 1_000_000_000)

    def monotonic(self) -> float:
        """Return the monotonic time in seconds."""
        return self._base + (self._time() - self._since) * (1.0 + self._drift)

    def boot_time(self) -> int:
        """Return the wall clock time of the last boot."""
        return self.now() - int((self._time() - self._booted_at) * 1_000_000_000)

    def boot_id(self) -> str:
        """Return a value that changes with each boot."""
        return f"{self._booted_at:.6f}"

    def reboot(self) -> None:
        """Reset the boot time to now."""
        self._booted_at = self._time()

    def jump(self, offset: int) -> None:
        """Step the wall clock by `offset` nanoseconds."""
        self._skew += offset

    def set_drift(self, drift: float) -> None:
        """Change the clock rate without a discontinuity."""
        self._base, self._since = self.monotonic(), self._time()
        self._drift = drift


class SimEntropy:
    """A node's seeded random source."""

    def __init__(self, seed: str) -> None:
        self.random = random.Random(seed)  # noqa: S311  must be deterministic

    def token(self, size: int) -> bytes:
        """Return `size` random bytes."""
        return self.random.randbytes(size)

    def uniform(self, low: float, high: float) -> float:
        """Return a random float in [low, high)."""
        return self.random.uniform(low, high)
