"""Local health: how late this process's own timers fire, as the factor for its timeouts.

A daemon that is short of CPU misses replies that were sent in time, and its peers are often as slow. If it
gave up on them, reconnected or called an election, it would add work and make more replies late. So it
multiplies those timeouts by `slowdown()`, and does deferrable work less often. See A. Dadgar et al.,
"Lifeguard: Local Health Awareness for More Accurate Failure Detection" (2018).
"""

import asyncio
from collections import deque
from dataclasses import dataclass, field
from weakref import WeakKeyDictionary

from swarmpy.streams.timers import coalesced

INTERVAL, SAMPLES = 1.0, 10
"""Seconds between samples, and the number that are averaged."""
MAX_SAMPLE = 1.0
"""Seconds. One long stall says less about the next seconds than many short ones."""
NORMAL_DELAY = 0.025
"""The mean delay in seconds up to which the process counts as healthy."""
MAX_SLOWDOWN = 8.0


@dataclass(slots=True)
class _Delays:
    due: float
    recent: deque[float] = field(default_factory=lambda: deque(maxlen=SAMPLES))


_delays = WeakKeyDictionary[asyncio.AbstractEventLoop, _Delays]()


async def measure() -> None:
    """Sample the running loop's timers until cancelled."""
    loop = asyncio.get_running_loop()
    delays = _delays[loop] = _Delays(loop.time())
    try:
        while True:
            interval = coalesced(INTERVAL)
            delays.due = loop.time() + interval
            await asyncio.sleep(interval)
            delays.recent.append(min(max(loop.time() - delays.due, 0.0), MAX_SAMPLE))
    finally:
        del _delays[loop]


def slowdown() -> float:
    """Return the factor, which is 1 for a healthy process and for a loop that nobody measures."""
    loop = asyncio.get_running_loop()
    if (delays := _delays.get(loop)) is None:
        return 1.0
    # Just after a stall, other timers may fire before the sample is taken.
    overdue = min(max(loop.time() - delays.due, 0.0), MAX_SAMPLE)
    mean = (sum(delays.recent) + overdue) / SAMPLES
    return min(max(mean / NORMAL_DELAY, 1.0), MAX_SLOWDOWN)
