"""The test of whether a canary serves requests clearly worse than the stable version.

Each comparison is between two proportions: 5xx responses, or responses slower than some bound. Each
proportion gets a confidence sequence (Robbins's, with a uniform prior): an interval that holds the true value
at all looks together, so looking again after every sample does not add to the false aborts. The canary fails
when the best case for it is still clearly worse than the worst case for the stable version.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from swarmpy.model.streams.traffic import LATENCY_BOUNDS_MS, Counts, Versions

PASS, WAIT, FAIL = "pass", "wait", "fail"

ALPHA = 0.001
"""The probability that one interval ever misses its true value."""
MIN_REQUESTS = 50
"""Requests that the canary must serve before it can pass."""
ERROR_ODDS, ERROR_MARGIN = 1.5, 0.005
"""Clearly more errors: this many times the stable version's odds, and this share of the requests on top."""
SLOWER_FACTOR, SLOWER_MS, SLOWER_MARGIN = 1.4, 25, 0.05
"""Clearly slower: by both this factor and this time, for this share of the requests."""
WARM_UP, LATENCY_PERIOD = 15, 30
"""Seconds of a step for which latency is ignored, and for which it is then observed before it can abort. At a
high request rate, a cold start or one pause would otherwise be overwhelming evidence.
"""
ASSUMED_ERRORS = 0.05
"""The least that is assumed of a stable version with too few requests to compare with, as at 100%."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """PASS, WAIT or FAIL, and a sentence for users."""

    outcome: str
    reason: str


class _Proportion(NamedTuple):
    hits: int
    total: int

    @property
    def observed(self) -> float:
        return self.hits / self.total if self.total else 0.0

    def limit(self, end: float) -> float:
        """Return the end of the confidence interval that lies towards `end`, which is 0 or 1."""
        count, rest = self.hits, self.total - self.hits
        log_beta = math.lgamma(count + 1) + math.lgamma(rest + 1) - math.lgamma(self.total + 2)
        inside, outside = self.observed, end
        for _ in range(40 if inside != end else 0):
            middle = (inside + outside) / 2
            if not 0 < middle < 1:
                break
            likelihood = count * math.log(middle) + rest * math.log1p(-middle)
            if likelihood - log_beta >= math.log(ALPHA):
                inside = middle
            else:
                outside = middle
        return outside


class _Finding(NamedTuple):
    """A respect in which the canary's figures are clearly worse. `certain` means that it is not by chance."""

    certain: bool
    text: str


def after_warm_up(sample: Versions, age: float) -> Versions:
    """Return the part of a sample that counts, `age` seconds into a step."""
    if age > WARM_UP:
        return sample
    return Versions(Counts(sample.stable.responses), Counts(sample.canary.responses))


def judge(window: Versions, age: float) -> Verdict:
    """Judge what both versions have served, with the same shares throughout, `age` seconds into a step."""
    stable, canary = window.stable, window.canary
    findings = [*_errors(stable, canary), *_latency(stable, canary, age)]
    if certain := [finding for finding in findings if finding.certain]:
        return Verdict(FAIL, certain[0].text)
    if canary.requests < MIN_REQUESTS:
        return Verdict(WAIT, f"too few requests: the canary has served {canary.requests} of {MIN_REQUESTS}")
    if findings:
        return Verdict(WAIT, f"more requests are needed to rule out chance: {findings[0].text}")
    return Verdict(PASS, f"the canary is not clearly worse: {_figures(canary)}; stable: {_figures(stable)}")


def _errors(stable: Counts, canary: Counts) -> Iterator[_Finding]:
    old, new = _Proportion(stable.errors, stable.requests), _Proportion(canary.errors, canary.requests)
    observed, worst = old.observed, old.limit(1)
    if old.total < MIN_REQUESTS <= new.total and new.total > 10 * old.total:
        observed = worst = max(observed, ASSUMED_ERRORS)
    if new.observed > _tolerated_errors(observed):
        yield _Finding(
            new.limit(0) > _tolerated_errors(worst),
            f"the canary answered {_of(new)} with 5xx, the stable version {_of(old)}",
        )


def _tolerated_errors(share: float) -> float:
    return ERROR_ODDS * share / (1 + (ERROR_ODDS - 1) * share) + ERROR_MARGIN


def _latency(stable: Counts, canary: Counts, age: float) -> Iterator[_Finding]:
    """Compare at every bound, the highest first, which covers the median as well as the tail."""
    if min(sum(stable.latency), sum(canary.latency)) < MIN_REQUESTS:
        return
    for bound in reversed(LATENCY_BOUNDS_MS):
        least = max(bound * SLOWER_FACTOR, bound + SLOWER_MS)
        if higher := next((one for one in LATENCY_BOUNDS_MS if one >= least), 0):
            old, new = _slower_than(stable, bound), _slower_than(canary, higher)
            if new.observed > old.observed + SLOWER_MARGIN:
                yield _Finding(
                    age >= WARM_UP + LATENCY_PERIOD and new.limit(0) > old.limit(1) + SLOWER_MARGIN,
                    f"the canary took over {higher} ms for {_of(new)}, "
                    f"the stable version over {bound} ms for {_of(old)}",
                )


def _slower_than(counts: Counts, bound: int) -> _Proportion:
    return _Proportion(sum(counts.latency[LATENCY_BOUNDS_MS.index(bound) + 1 :]), sum(counts.latency))


def _of(proportion: _Proportion) -> str:
    return f"{proportion.hits} of {proportion.total} requests ({proportion.observed:.1%})"


def _figures(counts: Counts) -> str:
    p95 = counts.percentile(0.95)
    return f"{counts.errors} 5xx in {counts.requests} requests" + (f", p95 {p95:.0f} ms" if p95 else "")
