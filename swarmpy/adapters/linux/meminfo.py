"""The host's memory, from /proc/meminfo."""

import re
from pathlib import Path
from typing import NamedTuple


class Memory(NamedTuple):
    """Sizes in bytes. `available` includes the caches that can be dropped, and so not tmpfs."""

    total: int
    available: int
    swap_free: int


def read_memory(proc: Path = Path("/proc")) -> Memory:
    """Return the current figures. This does not block."""
    with open(proc / "meminfo", "rb") as file:
        sizes = {name: int(kibibytes) << 10 for name, kibibytes, *_ in map(bytes.split, file)}
    return Memory(
        sizes[b"MemTotal:"],
        sizes[b"MemAvailable:"] + _zfs_cache(proc / "spl/kstat/zfs/arcstats"),
        sizes[b"SwapFree:"],
    )


def _zfs_cache(statistics: Path) -> int:
    """Return the cache that ZFS gives up on demand, which MemAvailable leaves out."""
    try:
        sizes = dict(re.findall(rb"\n(size|c_min) +\d+ +(\d+)", statistics.read_bytes()))
    except OSError:
        return 0
    return max(0, int(sizes.get(b"size", 0)) - int(sizes.get(b"c_min", 0)))
