"""The test of whether a new version's requests fail clearly more often than the previous version's did.

It is the canary's test, with one addition. Both versions of a canary see the same bad moment of a dependency,
but the time before an update did not. So errors must also go on after their first seconds.
"""

from collections import deque
from typing import NamedTuple

from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.traffic.proportions import ALPHA, ASSUMED_ERRORS, MIN_REQUESTS, Proportion, tolerated_errors

GRACE = 3 * SECOND
"""How long a rise, or a task's start, is taken for a bad moment."""
CONFIRMATION = 4 * SECOND
"""How long after that a rise is suspected, whether or not errors go on."""
QUIET = 10 * SECOND
"""The time without a failure after which it is no longer suspected."""
WINDOW = 60 * SECOND
"""This much of the latest requests is also judged by itself, so that earlier ones do not hide a rise."""


class Baseline(NamedTuple):
    """What a new version is compared with. `waiting` requests, such as long polls, are usual for it."""

    failures: Proportion = Proportion(0, 0)
    waiting: int = 0

    @property
    def tolerated(self) -> float:
        """The highest share of failures that is not clearly worse."""
        return tolerated_errors(self.failures.observed)


ALREADY_DOWN = Proportion(1, 1)
"""The error rate of a service that served nothing before its update. No new version is worse."""


def usual_failures(recent: Outcomes, latest: Outcomes, meanwhile: Outcomes) -> Proportion:
    """Return the previous version's last minutes or, if it had just begun to fail, its last seconds.

    `meanwhile` is what it has served since the update began.
    """
    chosen = _failures(recent)
    for shorter in map(_failures, (latest, meanwhile)):
        if shorter.is_likely_above(chosen.observed):
            chosen = shorter
    return chosen


class _Tally:
    """Requests in all, and those of the last WINDOW."""

    def __init__(self) -> None:
        self._total = Outcomes()
        self._samples = deque[tuple[int, Outcomes]]()

    def add(self, now: int, sample: Outcomes) -> None:
        self._total += sample
        self._samples.append((now, sample))
        while self._samples[0][0] <= now - WINDOW:
            self._samples.popleft()

    @property
    def windows(self) -> tuple[Outcomes, Outcomes]:
        return self._total, sum((sample for _, sample in self._samples), Outcomes())


class Trend:
    """A new version's requests, sample by sample."""

    def __init__(self) -> None:
        self.worse = ""
        """The figures that show it to be clearly worse, or ""."""
        self.suspicion = ""
        """The figures that call for more requests before it passes, or ""."""
        self._all = self._proof = _Tally()
        self._since_grace = _Tally()
        self._rose_at: int | None = None
        self._failed_at = 0

    def add(
        self, now: int, before: Baseline, sample: TaskTraffic, settled: Outcomes, *, excused: bool
    ) -> None:
        """Judge again after a sample. `settled` is its part from the tasks that have run for GRACE.

        A rise that is `excused` by something else is only suspected. Later requests must prove it alone.
        """
        self.worse = self.suspicion = ""
        self._all.add(now, sample.total)
        hanging = max(0, sample.waiting - before.waiting)
        if sample.total.failures or hanging:
            self._failed_at = now
        rise = _rise(self._all, before, hanging)
        if not rise or now >= self._failed_at + QUIET:
            return
        if self._rose_at is None or excused:
            self._rose_at = now
            self._since_grace = _Tally()
        if excused:
            self._proof = self._since_grace
        if now > self._rose_at + GRACE:
            self._since_grace.add(now, settled)
        later = self._since_grace.windows
        goes_on = any(one.failures + hanging > before.tolerated * one.requests for one in later)
        if goes_on or now < self._rose_at + GRACE + CONFIRMATION:
            self.suspicion = rise
        if any(_failures(one).is_likely_above(before.tolerated, ALPHA) for one in later):
            certain = (one for one in self._proof.windows if _is_certain(_failures(one), before.failures))
            self.worse = next((_describe(one, before) for one in certain), "")


def _failures(outcomes: Outcomes) -> Proportion:
    return Proportion(outcomes.failures, outcomes.requests)


def _rise(tally: _Tally, before: Baseline, waiting: int) -> str:
    """Describe a probable rise, or return "". A waiting request may hang, so it counts as a failure here."""
    for window in tally.windows:
        if _failures(window).is_likely_above(before.tolerated):
            return _describe(window, before)
        if Proportion(window.failures + waiting, window.requests + waiting).is_likely_above(before.tolerated):
            return f"{waiting} more requests than before are waiting for an answer"
    return ""


def _is_certain(new: Proportion, old: Proportion) -> bool:
    worst = old.single_limit(1)
    if not old.hits and new.total >= MIN_REQUESTS:
        worst = min(worst, ASSUMED_ERRORS)
    return new.limit(0) > tolerated_errors(worst)


def _describe(new: Outcomes, before: Baseline) -> str:
    old = before.failures
    earlier = f"{old.hits} of {old.total}" if old.total else "no requests"
    return f"{new.describe_failures()}, against {earlier} before"
