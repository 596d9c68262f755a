"""The clock, randomness and disk interfaces."""

from collections.abc import Awaitable, Callable
from typing import NamedTuple, Protocol

Instant = int
"""Nanoseconds since 1970-01-01T00:00:00Z."""
NetworkWait = Callable[[Callable[[], bool]], Awaitable[None]]
"""Waits until the host's links, addresses or routes change, unless its argument says that they have. It may
return early.
"""


class Clock(Protocol):
    """Wall and monotonic clocks. `now` may jump; `monotonic` never decreases."""

    def now(self) -> Instant:
        """Return the wall-clock time in ns since the epoch."""

    def monotonic(self) -> float:
        """Return seconds since an arbitrary origin."""


class NodeClock(Clock, Protocol):
    """The clocks of a node's host."""

    def boot_time(self) -> Instant:
        """Return the wall-clock time at which the host booted."""

    def boot_id(self) -> str:
        """Return a value that changes with each boot, and not when the wall clock is set."""


class MemoryCounters(NamedTuple):
    """Counters that rise while a host is out of memory."""

    oom_kills: int = 0
    """Processes that the kernel has killed since the boot."""
    major_faults: int = 0
    """How often the daemon has waited for one of its pages to be read from disk."""


class Entropy(Protocol):
    """The only source of randomness outside the adapters."""

    def token(self, size: int) -> bytes:
        """Return `size` unpredictable bytes."""

    def uniform(self, low: float, high: float) -> float:
        """Return a uniformly distributed float in [low, high)."""


class Disk(Protocol):
    """A file system rooted at the node's state directory. Paths are relative and '/'-separated.

    The synchronous methods block and raise OSError; use `run_blocking` to keep them off the event loop. Data
    is not durable until `sync`, and a new directory entry not until `sync_dir`.
    """

    def list(self, folder: str) -> list[str]:
        """Return the sorted names in `folder`, or an empty list if it does not exist."""

    def exists(self, path: str) -> bool:
        """Return whether the file exists."""

    def read(self, path: str) -> bytes:
        """Return the file's content. Raises FileNotFoundError."""

    def append(self, path: str, data: bytes) -> None:
        """Append `data` to the file, creating it with mode 0600 if necessary."""

    def write(self, path: str, data: bytes) -> None:
        """Overwrite the file in place. Not atomic; see `replace`."""

    def replace(self, path: str, data: bytes | bytearray) -> None:
        """Replace the file atomically and durably: write a temporary file, sync, rename, sync the
        directory.
        """

    def sync(self, path: str) -> None:
        """Flush the file with fdatasync."""

    def sync_dir(self, directory: str) -> None:
        """Make creations, renames and removals in `directory` durable."""

    def rename(self, old: str, new: str) -> None:
        """Rename `old` to `new`, replacing any existing file."""

    def unlink(self, path: str) -> None:
        """Remove the file if it exists."""

    def mkdir(self, directory: str) -> None:
        """Create the directory and its parents (mode 0700) if they do not exist."""

    def close_files(self) -> None:
        """Close all open files, so that deleting them frees their disk space."""

    async def run_blocking[T](self, job: Callable[[], T]) -> T:
        """Run blocking work off the event loop, in order of submission, and return its result."""
