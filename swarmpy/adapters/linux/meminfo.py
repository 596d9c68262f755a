"""The host's memory, from /proc/meminfo."""

from __future__ import annotations

from typing import NamedTuple


class Memory(NamedTuple):
    """Sizes in bytes. `available` includes the page cache that can be dropped, and so not tmpfs."""

    total: int
    available: int
    swap_free: int


def read_memory() -> Memory:
    """Return the current figures. This does not block."""
    with open("/proc/meminfo", "rb") as file:
        sizes = {name: int(kibibytes) << 10 for name, kibibytes, *_ in map(bytes.split, file)}
    return Memory(sizes[b"MemTotal:"], sizes[b"MemAvailable:"], sizes[b"SwapFree:"])
