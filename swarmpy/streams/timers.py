"""Timer coalescing. Waking an idle process costs more than most periodic checks, so they share wake-ups."""

import asyncio
from weakref import WeakKeyDictionary

MAX_ADVANCE = 0.1
"""The share of its interval by which a timer may be brought forward."""
RESOLUTION = 0.001
"""Seconds by which uvloop's timers may fire early."""
_origins = WeakKeyDictionary[asyncio.AbstractEventLoop, float]()
"""Each loop counts from its first use, so that the nodes on one kernel do not all wake at once."""


def coalesced(interval: float) -> float:
    """Return the seconds to wait instead of `interval`: never more, and at most a tenth less.

    Within ten rounds, a loop comes to wake on whole seconds, or on the multiples of a shorter interval.
    """
    loop = asyncio.get_running_loop()
    due = loop.time() - _origins.setdefault(loop, loop.time()) + interval
    excess = (due + RESOLUTION) % min(max(interval, RESOLUTION), 1.0) - RESOLUTION
    return interval - min(max(excess, 0.0), MAX_ADVANCE * interval)
