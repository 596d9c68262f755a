"""When a route counts as failing: each node keeps its recent requests, and the leader judges their sum."""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import takewhile, zip_longest

from swarmpy.model.streams.route_health import MINUTE_PERIODS, PERIOD, PERIODS, RouteReport
from swarmpy.model.streams.traffic import Outcomes

FAILING_SHARE, RECOVERED_SHARE = 0.2, 0.1
MIN_FAILURES = 15
"""Fewer may be a scanner's."""
MIN_REQUESTS, MIN_PERIODS = 10, 2
"""A share is taken over at least this many requests and periods."""
FEW_FAILURES = 2
"""On a quiet route, this many start the readiness probe."""
LATEST_PERIODS = 3
"""A failing route has had a failure within this many periods."""


class RouteLog:
    """The recent requests to one route through one node. Times are in seconds."""

    def __init__(self) -> None:
        self._periods: dict[int, Outcomes] = {}
        self._failures: dict[int, Counter[str]] = {}

    def add(self, now: float, sample: Mapping[str, Outcomes]) -> None:
        """Add requests by task ID, and forget old ones."""
        current = int(now // PERIOD)
        for key, outcomes in sample.items():
            if outcomes.requests:
                self._periods[current] = self._periods.get(current, Outcomes()) + outcomes
            if outcomes.failures:
                self._failures.setdefault(current, Counter())[key] += outcomes.failures
        self._periods = {key: one for key, one in self._periods.items() if key > current - PERIODS}
        self._failures = {key: one for key, one in self._failures.items() if key >= current - MINUTE_PERIODS}

    @property
    def is_notable(self) -> bool:
        """Whether the leader should look at it. A route cannot be failing unless that holds on some node."""
        periods = list(self._periods.values())
        if periods and periods[-1].failures == periods[-1].requests:  # the next visitor may use another node
            return True
        return sum(_exceeds(one, RECOVERED_SHARE) for one in periods) >= MIN_PERIODS

    def report(self, now: float) -> RouteReport:
        """Return what the leader needs."""
        current = int(now // PERIOD)
        periods = tuple(self._periods.get(current - age, Outcomes()) for age in range(PERIODS))
        return RouteReport(periods, dict(sum(self._failures.values(), Counter[str]())))


def add_up(reports: Iterable[RouteReport]) -> list[Outcomes]:
    """Return the periods of all nodes together, the current one first."""
    by_age = zip_longest(*(report.periods for report in reports), fillvalue=Outcomes())
    return [sum(period, Outcomes()) for period in by_age]


def failing_periods(periods: Sequence[Outcomes]) -> Sequence[Outcomes]:
    """Return the latest periods if the route has clearly failed in them for a minute, and otherwise none."""
    end = 0
    for span_end, outcomes in _spans(periods):
        if not _exceeds(outcomes, FAILING_SHARE):
            break
        end = span_end
    ages = [age for age, one in enumerate(periods[:end]) if _exceeds(one, FAILING_SHARE)]
    if len(ages) < MINUTE_PERIODS or ages[0] >= LATEST_PERIODS or ages[-1] - ages[0] <= MINUTE_PERIODS:
        return ()
    run = periods[: ages[-1] + 1]
    return run if sum(one.failures for one in run) >= MIN_FAILURES else ()


def has_begun_to_fail(periods: Sequence[Outcomes]) -> bool:
    """Return whether a few of the latest requests have failed, with no period of successes since."""
    used = (one for one in periods if one.requests)
    failing = takewhile(lambda one: _exceeds(one, FAILING_SHARE), used)
    return sum(one.failures for one in failing) >= FEW_FAILURES


def serves_many(periods: Sequence[Outcomes]) -> bool:
    """Return whether enough of the latest requests have succeeded to outweigh a failing probe."""
    _, latest = next(_spans(periods), (0, Outcomes()))
    return latest.requests >= MIN_REQUESTS and not _exceeds(latest, RECOVERED_SHARE)


def has_recovered(periods: Sequence[Outcomes]) -> bool:
    """Return whether the latest requests have succeeded, or there have been none for all the periods."""
    _, latest = next(_spans(periods), (0, Outcomes()))
    return not _exceeds(latest, RECOVERED_SHARE)


def _spans(periods: Sequence[Outcomes]) -> Iterator[tuple[int, Outcomes]]:
    """Join periods until they have enough requests for a share. Yield where each span ends, and its sum."""
    start = 0
    total = Outcomes()
    for end, period in enumerate(periods, 1):
        total += period
        if (total.requests >= MIN_REQUESTS and end - start >= MIN_PERIODS) or end == len(periods):
            yield end, total
            start = end
            total = Outcomes()


def _exceeds(outcomes: Outcomes, share: float) -> bool:
    return outcomes.failures > 0 and outcomes.failures >= share * outcomes.requests
