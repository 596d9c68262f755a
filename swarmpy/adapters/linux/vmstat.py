"""The kernel's counters that show a past shortage of memory."""

import re
import resource
from pathlib import Path

from swarmpy.ports.system import MemoryCounters

_VMSTAT = Path("/proc/vmstat")
_OOM_KILLS = re.compile(rb"\noom_kill (\d+)")


def read_counters() -> MemoryCounters:
    """Return the present counts. A kernel that does not count its kills reports none."""
    try:
        kills = _OOM_KILLS.search(_VMSTAT.read_bytes())
    except OSError:
        kills = None
    return MemoryCounters(int(kills[1]) if kills else 0, resource.getrusage(resource.RUSAGE_SELF).ru_majflt)
