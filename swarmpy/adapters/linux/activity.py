"""The CPU time and disk traffic of a process tree, from /proc.

A container's cgroup has these totals too, but the cgroup's totals include the container's health checks.
Health checks are children of the runtime's shim, so they are not part of the process tree.
"""

import os
from collections import defaultdict
from contextlib import suppress
from pathlib import Path

from swarmpy.model.streams.activity import Activity

_PARENT, _CPU_TIMES = 1, slice(11, 15)
"""Positions among the fields that follow the name in /proc/PID/stat: the parent's PID, and the four CPU times
from utime to cstime.
"""
_DISK_COUNTERS = (b"read_bytes:", b"write_bytes:")


def read(root: int) -> Activity:
    """Return the total CPU time and disk traffic of the process `root` and its descendants.

    The totals include exited children that one of these processes has waited for. Blocks, and raises OSError.
    """
    ticks: dict[int, int] = {}
    children = defaultdict[int, list[int]](list)
    for pid in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with suppress(FileNotFoundError, ProcessLookupError):
            fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
            ticks[pid] = sum(map(int, fields[_CPU_TIMES]))
            children[int(fields[_PARENT])].append(pid)
    if root not in ticks:
        raise ProcessLookupError(root)
    tree = [root]
    for pid in tree:
        tree += children.pop(pid, ())
    return Activity(sum(ticks[pid] for pid in tree) / os.sysconf("SC_CLK_TCK"), sum(map(_disk_bytes, tree)))


def _disk_bytes(pid: int) -> int:
    try:
        lines = Path(f"/proc/{pid}/io").read_bytes().splitlines()
    except FileNotFoundError, ProcessLookupError:
        return 0
    return sum(int(line.split()[1]) for line in lines if line.startswith(_DISK_COUNTERS))
