"""ports.Clock and ports.Entropy backed by the operating system."""

import os
import secrets
import time
from functools import cache
from pathlib import Path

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
        return time.time_ns() - time.clock_gettime_ns(time.CLOCK_BOOTTIME) + _boot()[1]

    def boot_id(self) -> str:
        """Return a value that changes with each boot."""
        kernel, init_started = _boot()
        return f"{kernel}/{init_started}"


@cache
def _boot() -> tuple[str, int]:
    """Return the kernel's boot ID, and how long (ns) after that boot PID 1 started.

    A host that is itself a container, as with LXC or in the lab, reboots without its kernel.
    """
    try:
        kernel = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        ticks = int(Path("/proc/1/stat").read_text().rpartition(")")[2].split()[19])
    except OSError:
        return "", 0
    return kernel, ticks * 1_000_000_000 // os.sysconf("SC_CLK_TCK")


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
