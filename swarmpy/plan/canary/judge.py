"""The test of whether a canary serves requests clearly worse than the stable version.

Each comparison is between two proportions: 5xx responses, unanswered requests, or responses slower than some
bound. The canary fails when the best case for it is still clearly worse than the worst case for the stable
version (see `plan.traffic.proportions`).
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from swarmpy.model.streams.traffic import LATENCY_BOUNDS_MS, Counts, TaskTraffic, Versions
from swarmpy.plan.traffic.proportions import ASSUMED_ERRORS, MIN_REQUESTS, Proportion, tolerated_errors

PASS, WAIT, FAIL = "pass", "wait", "fail"

SLOWER_FACTOR, SLOWER_MS, SLOWER_MARGIN = 1.4, 25, 0.05
"""Clearly slower: by both this factor and this time, for this share of the requests."""
WARM_UP, LATENCY_PERIOD = 15, 30
"""Seconds of a step for which latency is ignored, and for which it is then observed before it can abort. At a
high request rate, a cold start or one pause would otherwise be overwhelming evidence.
"""
MAX_WAIT = 330
"""Seconds of a step for which waiting requests keep it from passing. By then a proxy has ended them."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """PASS, WAIT or FAIL, and a sentence for users."""

    outcome: str
    reason: str


class Sent(NamedTuple):
    """The requests to each version's tasks in a step."""

    stable: TaskTraffic = TaskTraffic()
    canary: TaskTraffic = TaskTraffic()


NOTHING_SENT = Sent()


class _Finding(NamedTuple):
    """A respect in which the canary's figures are clearly worse. `certain` means that it is not by chance."""

    certain: bool
    text: str


def after_warm_up(sample: Versions, age: float) -> Versions:
    """Return the part of a sample that counts, `age` seconds into a step."""
    if age > WARM_UP:
        return sample
    return Versions(Counts(sample.stable.responses), Counts(sample.canary.responses))


def judge(window: Versions, age: float, sent: Sent = NOTHING_SENT) -> Verdict:
    """Judge what both versions have served, with the same shares throughout, `age` seconds into a step."""
    stable = window.stable
    canary = window.canary
    findings = [*_errors(stable, canary), *_unanswered(sent), *_latency(stable, canary, age)]
    if certain := [finding for finding in findings if finding.certain]:
        return Verdict(FAIL, certain[0].text)
    if waiting := _waiting(sent, age):
        return Verdict(WAIT, waiting)
    if canary.requests < MIN_REQUESTS:
        return Verdict(WAIT, f"too few requests: the canary has served {canary.requests} of {MIN_REQUESTS}")
    if findings:
        return Verdict(WAIT, f"more requests are needed to rule out chance: {findings[0].text}")
    return Verdict(PASS, f"the canary is not clearly worse: {_figures(canary)}; stable: {_figures(stable)}")


def _errors(stable: Counts, canary: Counts) -> Iterator[_Finding]:
    old = Proportion(stable.errors, stable.requests)
    new = Proportion(canary.errors, canary.requests)
    return _compare(old, new, f"the canary answered {new} with 5xx, the stable version {old}")


def _unanswered(sent: Sent) -> Iterator[_Finding]:
    old, new = (Proportion(one.total.unanswered, one.total.requests) for one in sent)
    return _compare(old, new, f"the canary left {new} unanswered, the stable version {old}")


def _compare(old: Proportion, new: Proportion, text: str) -> Iterator[_Finding]:
    observed = old.observed
    worst = old.limit(1)
    if old.total < MIN_REQUESTS <= new.total and new.total > 10 * old.total:
        observed = worst = max(observed, ASSUMED_ERRORS)
    if new.observed > tolerated_errors(observed):
        yield _Finding(new.limit(0) > tolerated_errors(worst), text)


def _waiting(sent: Sent, age: float) -> str:
    """Return why the canary may be hanging, or "". These requests may as well be long polls or uploads."""
    old, new = (Proportion(one.waiting, one.total.requests + one.waiting) for one in sent)
    if age < MAX_WAIT and old.total >= MIN_REQUESTS and new.is_likely_above(tolerated_errors(old.observed)):
        return f"the canary has yet to answer {new}, the stable version {old}"
    return ""


def _latency(stable: Counts, canary: Counts, age: float) -> Iterator[_Finding]:
    """Compare at every bound, the highest first, which covers the median as well as the tail."""
    if min(sum(stable.latency), sum(canary.latency)) < MIN_REQUESTS:
        return
    for bound in reversed(LATENCY_BOUNDS_MS):
        least = max(bound * SLOWER_FACTOR, bound + SLOWER_MS)
        if higher := next((one for one in LATENCY_BOUNDS_MS if one >= least), 0):
            old = _slower_than(stable, bound)
            new = _slower_than(canary, higher)
            if new.observed > old.observed + SLOWER_MARGIN:
                yield _Finding(
                    age >= WARM_UP + LATENCY_PERIOD and new.limit(0) > old.limit(1) + SLOWER_MARGIN,
                    f"the canary took over {higher} ms for {new}, "
                    f"the stable version over {bound} ms for {old}",
                )


def _slower_than(counts: Counts, bound: int) -> Proportion:
    return Proportion(sum(counts.latency[LATENCY_BOUNDS_MS.index(bound) + 1 :]), sum(counts.latency))


def _figures(counts: Counts) -> str:
    p95 = counts.percentile(0.95)
    return f"{counts.errors} 5xx in {counts.requests} requests" + (f", p95 {p95:.0f} ms" if p95 else "")
