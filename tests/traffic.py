"""Request counts for tests, and simulated traffic for the canary judge."""

import math
from bisect import bisect_left
from dataclasses import dataclass

from swarmpy.model.streams.traffic import BUCKETS, LATENCY_BOUNDS_MS, Counts, Versions
from swarmpy.plan.canary.judge import FAIL, judge

INTERVAL = 2
"""Seconds between the judge's looks."""


def counts(requests: int, errors: int = 0, ms: float = 1) -> Counts:
    latency = [0] * BUCKETS
    latency[bisect_left(LATENCY_BOUNDS_MS, ms)] = requests
    return Counts((0, requests - errors, 0, 0, errors), tuple(latency))


@dataclass(frozen=True)
class Version:
    """Latency is log-normal around `ms`. The first `cold` responses take 20 times as long."""

    errors: float = 0.0
    ms: float = 40
    spread: float = 0.8
    cold: int = 0
    burst: int = 1
    """Errors come in runs of this length, as when one client retries."""


def run_step(rng, stable: Version, canary: Version, *, rate=20, percent=10, seconds=300, outages=0.0):
    """Judge a step at every look. Return the last verdict's outcome, its time, and the canary's requests.

    `outages` is the share of the intervals in which a common dependency fails both versions.
    """
    values, failing, turn = ([0] * (5 + BUCKETS), [0] * (5 + BUCKETS)), [0, 0], 0
    for now in range(INTERVAL, seconds + 1, INTERVAL):
        down = rng.random() < outages
        for _ in range(rate * INTERVAL):
            turn += 1
            side = int(turn * percent % 100 < percent)
            version, own = (stable, canary)[side], values[side]
            if rng.random() < version.errors / version.burst:
                failing[side] += version.burst
            ms = version.ms * math.exp(rng.gauss(0, version.spread))
            own[5 + bisect_left(LATENCY_BOUNDS_MS, ms * (20 if own[1] + own[4] < version.cold else 1))] += 1
            own[4 if down or failing[side] else 1] += 1
            failing[side] = max(0, failing[side] - 1)
        window = Versions(*map(Counts.of, values))
        if (outcome := judge(window).outcome) == FAIL:
            return outcome, now, window.canary.requests
    return outcome, seconds, window.canary.requests
