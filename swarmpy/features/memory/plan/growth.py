"""The history of each task's memory use, and who has grown in it. Sizes are in bytes, times in seconds."""

from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from swarmpy.features.memory.plan.pressure import MIB, Danger, Reading

OTHER = ""
"""In place of a task ID: everything on the node that is no task."""
SAMPLE_INTERVAL, URGENT_INTERVAL = 10.0, 0.5
SAMPLE_STEP = 16 * MIB
"""A change of the available memory that is sampled at once."""
MAX_AGE = 14 * 86400.0
RESOLUTION = 12
"""Old samples are thinned until they are their age divided by this apart."""
LAST_BYTES = 256 * MIB
"""The cause of a shortage is sought among those who took this much of the node's last memory."""
BURST = 10.0
"""Growth that is this recent counts in full. Older growth counts only as far as it has been steady."""
PARTS = 4
LEAK_TIME = 1800.0
"""Steady growth that has lasted this long, and goes on, is a slow leak."""
STILL_LEAKING = 64 * MIB
"""A leak goes on if it has grown by a quarter of this in the time that it used to take for all of it."""
_SUM = "sum"


class Sample(NamedTuple):
    """The node's available memory, and the use of each running task by ID."""

    at: float
    available: int
    tasks: Mapping[str, int]

    def use(self, key: str) -> int:
        """Return a task's use. That of `OTHER` is off by a constant, so only its changes mean something."""
        if key == OTHER:
            return -self.available - sum(self.tasks.values())
        return self.tasks.get(key, 0)


def is_due(history: Sequence[Sample], reading: Reading, danger: Danger) -> bool:
    """Return whether to sample the tasks, which costs more than a reading of the node."""
    if not history or abs(reading.available - history[-1].available) >= SAMPLE_STEP:
        return True
    return reading.at - history[-1].at >= (URGENT_INTERVAL if danger else SAMPLE_INTERVAL)


def with_sample(history: Sequence[Sample], new: Sample) -> list[Sample]:
    """Return the history, oldest first. Its length grows with the logarithm of the time that it covers."""
    kept: list[Sample] = []
    for sample, following in pairwise([*history, new]):
        age = new.at - sample.at
        if age < MAX_AGE and (not kept or following.at - kept[-1].at > age / RESOLUTION):
            kept.append(sample)
    return [*kept, new]


def resumed(saved: Sequence[Sample], first: Sample) -> list[Sample]:
    """Return the history before a restarted daemon's first sample. What grew meanwhile is no burst."""
    earlier = [sample for sample in saved if sample.at < first.at - BURST]
    if not earlier or earlier[-1].tasks.keys().isdisjoint(first.tasks):  # as after a reboot
        return []
    return [*earlier, first._replace(at=first.at - BURST)]


def decline(history: Sequence[Sample]) -> Sequence[Sample]:
    """Return the samples since the node last had `LAST_BYTES` more available, or else all."""
    enough = history[-1].available + LAST_BYTES
    start = max((index for index, sample in enumerate(history) if sample.available >= enough), default=0)
    return history[start:]


def before(history: Sequence[Sample], seconds: float) -> Sample:
    """Return the newest sample that is at least this old, or else the oldest."""
    index = bisect_right(history, history[-1].at - seconds, key=lambda sample: sample.at)
    return history[max(index - 1, 0)]


def growths(history: Sequence[Sample]) -> dict[str, int]:
    """Return how much each task, and `OTHER`, has grown in the node's decline without settling since."""
    samples = decline(history)
    last = samples[-1]
    lately = before(samples, BURST)
    found = {key: max(last.use(key) - lately.use(key), 0) for key in (*last.tasks, OTHER)}
    period = last.at - samples[0].at
    while period > BURST:
        points = [before(samples, period * part / PARTS) for part in range(PARTS, -1, -1)]
        for key, known in found.items():
            found[key] = max(known, _steady_growth([point.use(key) for point in points]))
        period /= 1.5
    return found


def slow_leak(history: Sequence[Sample], keys: Collection[str]) -> int:
    """Return how much these tasks together have leaked in the whole history, or 0 if they have settled.

    Only growth beyond their earlier peak counts, so a use that rises and falls every day is no leak.
    """
    total = [Sample(one.at, one.available, {_SUM: sum(map(one.use, keys))}) for one in history]
    last = total[-1]
    leaked = 0
    period = last.at - total[0].at
    while period >= LEAK_TIME:
        points = [before(total, period * part / PARTS) for part in range(PARTS, -1, -1)]
        peak = max(one.use(_SUM) for one in total if one.at <= points[0].at)
        grown = min(_steady_growth([one.use(_SUM) for one in points]), last.use(_SUM) - peak)
        if grown >= LAST_BYTES:
            lately = before(total, period * STILL_LEAKING / grown)
            if last.use(_SUM) - lately.use(_SUM) >= STILL_LEAKING / PARTS:
                leaked = max(leaked, grown)
        period /= 1.5
    return leaked


def _steady_growth(uses: Sequence[int]) -> int:
    """Return a period's growth, up to twice what its slowest part would give. A single step gives none."""
    slowest = min(later - earlier for earlier, later in pairwise(uses))
    return min(uses[-1] - uses[0], 2 * PARTS * slowest)
