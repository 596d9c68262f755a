"""Request counts for tests, and simulated traffic for the canary judge."""

import math
from bisect import bisect_left
from dataclasses import dataclass

from swarmpy.model.streams.traffic import BUCKETS, LATENCY_BOUNDS_MS, Counts, Versions
from swarmpy.plan.canary.judge import after_warm_up


def counts(requests: int, errors: int = 0, ms: float = 1) -> Counts:
    latency = [0] * BUCKETS
    latency[bisect_left(LATENCY_BOUNDS_MS, ms)] = requests
    return Counts((0, requests - errors, 0, 0, errors), tuple(latency))


@dataclass(frozen=True)
class Version:
    """Latency is log-normal around `ms`. Responses in the `slow` seconds of the step take 20 times as long."""

    errors: float = 0.0
    ms: float = 40
    spread: float = 0.8
    slow: range = range(0)
    burst: int = 1
    """Errors come in runs of this length, as when one client retries."""


def windows(rng, stable: Version, canary: Version, *, rate=20, percent=10, seconds=120, outages=0.0):
    """Yield the time and the counts so far, at each of the judge's looks during a step.

    `outages` is the share of the seconds in which a common dependency fails both versions.
    """
    window, failing, turn = Versions(), [0, 0], 0
    for now in range(1, seconds + 1):
        down, values = rng.random() < outages, (Counts().values, Counts().values)
        for _ in range(rate):
            turn += 1
            side = int(turn * percent % 100 < percent)
            version, own = (stable, canary)[side], values[side]
            if rng.random() < version.errors / version.burst:
                failing[side] += version.burst
            ms = version.ms * math.exp(rng.gauss(0, version.spread))
            own[5 + bisect_left(LATENCY_BOUNDS_MS, ms * (20 if now in version.slow else 1))] += 1
            own[4 if down or failing[side] else 1] += 1
            failing[side] = max(0, failing[side] - 1)
        window += after_warm_up(Versions(*map(Counts.of, values)), now)
        yield now, window
