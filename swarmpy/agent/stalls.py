"""Detects that the daemon has not run for seconds, which the leader only sees as missing heartbeats."""

import asyncio
from collections.abc import Callable

from swarmpy.agent.health import NodeHealth
from swarmpy.model.conditions import STALL
from swarmpy.ports.system import MemoryCounters
from swarmpy.streams.timers import coalesced

INTERVAL = 1.0
MIN_STALL = 3.0
"""Seconds by which a timer must be late."""
THRASHING_FAULTS = 100
"""Major page faults in one stall which show that the kernel had evicted the daemon's own pages."""


async def report_stalls(health: NodeHealth, read_counters: Callable[[], MemoryCounters]) -> None:
    """Record each stall as an incident, until cancelled."""
    clock = asyncio.get_running_loop().time
    last_run, before = clock(), read_counters()
    while True:
        await asyncio.sleep(coalesced(INTERVAL))
        now, after = clock(), read_counters()
        if now - last_run >= INTERVAL + MIN_STALL:
            health.record(STALL, describe_stall(now - last_run, before, after))
        last_run, before = now, after


def describe_stall(seconds: float, before: MemoryCounters, after: MemoryCounters) -> str:
    """Describe a stall, with the evidence that memory was its cause."""
    text = f"the daemon stalled for about {seconds:.0f} s"
    if kills := after.oom_kills - before.oom_kills:
        return f"{text}, while the kernel killed processes for lack of memory (OOM kills: {kills})"
    faults = after.major_faults - before.major_faults
    if faults >= THRASHING_FAULTS:
        return f"{text}, probably for lack of memory (major page faults: {faults:,})"
    return text
