"""When a route counts as overloaded: its visitors give up, and it serves far less than it just did.

An application works through its backlog in order, including the requests whose visitors have left. So it
serves at its capacity until the wait exceeds their timeout, and then serves almost nobody. The rate just
before that collapse tells too many visitors from a site that has slowed down, and gives `max-requests`.

Each node describes its part as a `Load`, and the leader judges their sum. Times are in seconds.
"""

import math
from collections import Counter, deque
from collections.abc import Collection, Sequence, Set
from statistics import median_low
from typing import NamedTuple

from swarmpy.features.routes.plan.failures import RECOVERED_SHARE, add_up, has_recovered
from swarmpy.model.labels.routes import MAX_REQUESTS
from swarmpy.model.objects import RouteFailure
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.access_log import AccessEntry
from swarmpy.model.streams.route_health import PERIOD, PERIODS, TURNED_AWAY, Load, RouteReport
from swarmpy.model.streams.traffic import GIVE_UP_MS, Counts, Outcomes, PoolTraffic, TaskTraffic

KEPT = PERIOD * PERIODS
WINDOW, LONG_WINDOW = 20, 60
"""An overload has lasted for WINDOW. Other visitors are looked for within LONG_WINDOW."""
CAPACITY_WINDOW = 4
"""Shorter than visitors wait, so a site that stops outright has served nothing in it."""
MAX_CORRECTION = 1.5
MIN_LOST = 10
"""The visitors who must have given up, and the answers that must be missing in WINDOW."""
MAX_SERVED_SHARE = 0.4
"""An overloaded route serves at most this share of its requests. One replica that hangs leaves more."""
SLOWED, STOPPED = 0.75, 0.33
"""The capacity, as a share of the usual rate, below which the site itself is the cause."""
FAST_SHARE = 0.1
"""This share of all answers is taken to have waited for no worker."""
BACKLOG = 1.5
"""The work that the suggested limit admits: in seconds or, for slow pages, in requests for each worker."""


class _Sample(NamedTuple):
    start: float
    end: float
    served: int
    failed: int
    waiting: int


class LoadLog:
    """The recent requests to one route's tasks through one node."""

    def __init__(self, now: float) -> None:
        self._samples: deque[_Sample] = deque()
        self._sampled_at = now
        self._streams = 0

    def add(self, now: float, pools: Sequence[PoolTraffic]) -> None:
        """Add the traffic since the last call."""
        traffic = sum((one for pool in pools for one in pool.tasks.values()), TaskTraffic())
        failed = traffic.total.failures
        if now > self._sampled_at and (traffic.total.requests or traffic.waiting):
            served = traffic.total.requests - failed
            self._samples.append(_Sample(self._sampled_at, now, served, failed, traffic.waiting))
        while self._samples and self._samples[0].end < now - KEPT:
            self._samples.popleft()
        self._sampled_at = now
        self._streams = sum(pool.streams for pool in pools)

    def report(self, entries: Sequence[AccessEntry], totals: Counts) -> Load:
        """Describe the load. `entries` is the route's access log, and `totals` are its service's."""
        now = self._sampled_at
        collapse = self._collapse()
        span = LONG_WINDOW if collapse == now else min(max(now - collapse, WINDOW), LONG_WINDOW)
        newest = max((entry.ended_at for entry in entries), default=0)
        recent = [entry for entry in entries if entry.ended_at >= newest - span * SECOND]
        waits = [entry.duration_ms / 1000 for entry in recent if entry.task_id and _gave_up(entry)]
        calm = collapse - max(WINDOW, 3 * max(waits, default=0))  # before the backlog began to grow
        long_polls = median_low([one.waiting for one in self._samples if one.end <= calm] or [0])
        failed = sum(one.failed * _share(one, now - WINDOW, now) for one in self._samples) / WINDOW
        failed_at = max((one.end for one in self._samples if one.failed), default=collapse)
        before = collapse - PERIOD
        return Load(
            offered=self._served(now, WINDOW) + failed,
            served=self._served(now, WINDOW),
            served_lately=self._served(now, span),
            capacity=self._capacity(collapse),
            usual=max(self._served(before, WINDOW), self._served(before, KEPT)),
            failing_for=max(failed_at - collapse, 0),
            latency=(totals.percentile(FAST_SHARE) or 0) / 1000,
            abandoned=sum(entry.is_abandoned for entry in recent),
            gave_up=len(waits),
            streams=self._streams + long_polls,
            others=_others(recent),
        )

    def _collapse(self) -> float:
        """Return the time since which failures outnumber answers by the most, or else the present."""
        at = self._sampled_at
        excess = most = 0
        for sample in reversed(self._samples):
            excess += sample.failed - sample.served
            if excess > most:
                most = excess
                at = sample.start
        return at

    def _capacity(self, collapse: float) -> float:
        """Return the rate before the collapse. Impatient visitors lower it in the last seconds."""
        last = self._served(collapse, CAPACITY_WINDOW)
        earlier = self._served(collapse - CAPACITY_WINDOW, CAPACITY_WINDOW)
        return max(last, min(earlier, MAX_CORRECTION * last))

    def _served(self, end: float, seconds: float) -> float:
        return sum(one.served * _share(one, end - seconds, end) for one in self._samples) / seconds


def _share(sample: _Sample, start: float, end: float) -> float:
    """Return how much of the sample lies between two times."""
    return max(min(sample.end, end) - max(sample.start, start), 0) / (sample.end - sample.start)


def _gave_up(entry: AccessEntry) -> bool:
    return entry.is_abandoned and entry.duration_ms > GIVE_UP_MS


def _others(entries: Sequence[AccessEntry]) -> Outcomes:
    """Count the requests, except quick cancellations and the slow ones of the client that gives up most."""
    leavers = Counter(entry.client for entry in entries if _gave_up(entry))
    worst = max(leavers, key=leavers.__getitem__, default=None)
    total = Outcomes()
    for entry in entries:
        if entry.status >= 500:
            total += Outcomes(1, errors=1)
        elif entry.client == worst and entry.duration_ms > GIVE_UP_MS:
            continue
        elif _gave_up(entry):
            total += Outcomes(1, unanswered=1)
        elif entry.task_id and not entry.is_abandoned:
            total += Outcomes(1)
    return total


def serves_others(reports: Collection[RouteReport], tasks: Set[str]) -> bool:
    """Return whether the route's failures are only one client's abandoned requests, and quick cancellations.

    A load balancer in front can make all visitors look like one. So the usual rate must also go on, and the
    failures must be spread over all `tasks`, which those of a task that hangs are not.
    """
    loads = [one.load for one in reports if one.load]
    others = sum((one.others for one in loads), Outcomes())
    least = STOPPED * sum(one.usual for one in loads) - MIN_LOST / WINDOW
    return (
        all(one.load and one.load.abandoned for one in reports if one.failures)
        and others.failures < RECOVERED_SHARE * others.requests
        and sum(one.served_lately for one in loads) > least
        and tasks <= {key for one in reports for key in one.failures}
    )


def judge(now: int, route: str, reports: Collection[RouteReport], tasks: int) -> RouteFailure | None:
    """Return the record of a route with that many tasks if it is overloaded, or has stopped answering."""
    loads = [one.load for one in reports if one.load]
    offered = sum(one.offered for one in loads)
    served = sum(one.served for one in loads)
    capacity = sum(one.capacity for one in loads)
    usual = sum(one.usual for one in loads)
    failing_for = max((one.failing_for for one in loads), default=0)
    possible = max(capacity, usual)
    if has_recovered(add_up(reports)):
        return None
    has_collapsed = served < min(MAX_SERVED_SHARE * offered, possible / 2, possible - MIN_LOST / WINDOW)
    if not (
        tasks and has_collapsed and failing_for >= WINDOW and sum(one.gave_up for one in loads) >= MIN_LOST
    ):
        return None
    slots = 0.0
    if capacity > STOPPED * usual:
        slots = max(
            capacity * one.offered / offered * BACKLOG * max(one.latency, 1) + one.streams for one in loads
        )
    is_slow = capacity < SLOWED * usual
    return RouteFailure(
        route=route,
        since=now - round(failing_for) * SECOND,
        evidence=(
            f"visitors give up waiting: {_rates(offered, served)}; "
            f"it served {usual if is_slow else capacity:.1f} a second before"
        ),
        cause="slowness" if is_slow else "visitors",
        max_requests=min(math.ceil(slots / tasks), MAX_REQUESTS),
    )


def at_limit(now: int, route: str, reports: Collection[RouteReport]) -> RouteFailure | None:
    """Return the record of a failing route whose tasks work, and whose `max-requests` turns visitors away."""
    failed = sum((Counter(one.failures) for one in reports), Counter[str]())
    loads = [one.load for one in reports if one.load]
    tasks_work = sum(one.served for one in loads) >= (1 - RECOVERED_SHARE) * sum(one.offered for one in loads)
    if not (loads and tasks_work and failed[TURNED_AWAY] > failed[""]):
        return None
    last = sum(add_up(reports)[1:2], Outcomes())  # the last complete period
    evidence = _rates(last.requests / PERIOD, (last.requests - last.failures) / PERIOD)
    return RouteFailure(route=route, since=now, evidence=f"{evidence}, and the others get 503", cause="limit")


def _rates(offered: float, served: float) -> str:
    return f"of {offered:.1f} requests a second, {served:.1f} are served"
