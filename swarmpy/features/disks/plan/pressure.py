"""Reduces a node's disk figures to a coarse state, with hysteresis, because each change is a Raft write."""

from collections.abc import Iterable

from swarmpy.model.disks import FILLING, FULL, INODES, SPACE, DiskPressure
from swarmpy.model.labels.disks import DEFAULT_THRESHOLD
from swarmpy.model.streams.disks import STATE, DiskUsage

FULL_FROM, FULL_UNTIL = 95, 92
MARGIN = 5
"""Percentage points below the threshold at which `FILLING`, and so a cleanup, ends."""
MIN_POLL_INTERVAL, MAX_POLL_INTERVAL = 0.25, 5.0
FAST_WRITES = 400 << 20
"""Bytes a second that an application can write."""


def poll_interval(disks: Iterable[DiskUsage]) -> float:
    """Return the seconds until the next measurement, which must come before a disk can be full."""
    seconds = min((disk.free_bytes / FAST_WRITES for disk in disks), default=MAX_POLL_INTERVAL)
    return min(max(seconds, MIN_POLL_INTERVAL), MAX_POLL_INTERVAL)


def low_mark(threshold: int) -> int:
    """Return the percentage below which a disk is no longer filling."""
    return (threshold or DEFAULT_THRESHOLD) - MARGIN


def assess(disks: Iterable[DiskUsage], threshold: int, previous: DiskPressure | None) -> DiskPressure | None:
    """Return the state of the disks. It stays `previous` for as long as that is true."""
    shares = {
        (disk.path, resource): percent
        for disk in disks
        for resource, percent in ((SPACE, disk.space_percent), (INODES, disk.inodes_percent))
    }
    limits = {
        FULL: FULL_UNTIL if previous and previous.is_full else FULL_FROM,
        FILLING: low_mark(threshold) if previous else threshold or DEFAULT_THRESHOLD,
    }
    for level, limit in limits.items():
        if over := [key for key, percent in shares.items() if percent >= limit]:
            same = previous and (previous.path, previous.resource)
            return DiskPressure(
                level, *(same if same and same in over else max(over, key=shares.__getitem__))
            )
    return None


def engine_percent(disks: Iterable[DiskUsage]) -> float:
    """Return how full the fullest of the disks with images is."""
    return max((disk.percent for disk in disks if disk.owner != STATE), default=0.0)
