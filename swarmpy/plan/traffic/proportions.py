"""Bounds on a share of requests, and when one share of errors is clearly above another.

A share that is looked at after every sample gets a confidence sequence (Robbins's, with a uniform prior): an
interval that holds the true value at all looks together, so looking again does not add to the false alarms.
"""

import math
from typing import NamedTuple

ALPHA = 0.001
"""The probability that one interval ever misses its true value."""
SINGLE_LOOK_ALPHA = 0.01
"""The same for a bound that is used once, or only to ask for more requests."""
MIN_REQUESTS = 50
"""Requests that a version needs for its figures to stand for it."""
ERROR_ODDS, ERROR_MARGIN = 1.5, 0.005
"""Clearly more errors: this many times the other version's odds, and this share of the requests on top."""
ASSUMED_ERRORS = 0.05
"""The least that is assumed of a version with too few requests to compare with."""


class Proportion(NamedTuple):
    """`hits` of `total` requests."""

    hits: int
    total: int

    def __str__(self) -> str:
        return f"{self.hits} of {self.total} requests ({self.observed:.1%})"

    @property
    def observed(self) -> float:
        """The share, or 0 without requests."""
        return self.hits / self.total if self.total else 0.0

    def limit(self, end: float) -> float:
        """Return the end of the confidence sequence's interval that lies towards `end`, which is 0 or 1."""
        rest = max(0, self.total - self.hits)
        log_beta = math.lgamma(self.hits + 1) + math.lgamma(rest + 1) - math.lgamma(self.total + 2)
        return self._bisect(end, log_beta + math.log(ALPHA))

    def single_limit(self, end: float) -> float:
        """Return Chernoff's bound towards `end`. It is closer than `limit`, but holds for one look only."""
        return self._bisect(end, self._log_likelihood(self.observed) + math.log(SINGLE_LOOK_ALPHA))

    def is_likely_above(self, share: float, alpha: float = SINGLE_LOOK_ALPHA) -> bool:
        """Return whether the true value is above `share` by Chernoff's bound. One hit never shows that."""
        if self.hits < 2 or self.observed <= share:
            return False
        return not share or self._log_likelihood(share) < self._log_likelihood(self.observed) + math.log(
            alpha
        )

    def _log_likelihood(self, share: float) -> float:
        terms = (self.hits, share), (self.total - self.hits, 1 - share)
        return sum(count * math.log(chance) for count, chance in terms if count > 0)

    def _bisect(self, end: float, least: float) -> float:
        """Return the share towards `end` at which the log-likelihood falls below `least`."""
        inside = self.observed
        outside = end
        if inside == end:
            return end
        for _ in range(40):
            middle = (inside + outside) / 2
            if not 0 < middle < 1:
                break
            if self._log_likelihood(middle) >= least:
                inside = middle
            else:
                outside = middle
        return outside


def tolerated_errors(share: float) -> float:
    """Return the highest share of errors that is not clearly above `share`."""
    return ERROR_ODDS * share / (1 + (ERROR_ODDS - 1) * share) + ERROR_MARGIN
