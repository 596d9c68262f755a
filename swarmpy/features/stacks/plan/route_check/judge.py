"""Compares a stack's routes with their baselines while a release is rolled out.

The timers are not stored: a new leader starts them again, so its verdict is late at worst.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from swarmpy.features.stacks.plan.route_check import baseline
from swarmpy.features.stacks.plan.route_check.rollout import MAX_ANSWER_WAIT, Rollout
from swarmpy.features.stacks.plan.route_check.sample import Query, Sample, query_for
from swarmpy.model.commands import JudgeRelease
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Release, RouteBaseline, Service
from swarmpy.model.route_probes import PASS, SUCCEED, passes
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.agent.tasks import answers, readiness
from swarmpy.plan.lookup.needs import FaultExcuse
from swarmpy.plan.orchestrator import probes
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.traffic import trend
from swarmpy.plan.traffic.proportions import Proportion
from swarmpy.plan.traffic.updates import MAX_EXTENSION
from swarmpy.state.cluster_state import ClusterState

MONITOR = 5 * SECOND
"""How long the routes are watched once they answer. An update with a longer monitor period extends it."""
ERROR_WAIT = int(answers.ERROR_WAIT * SECOND)
AFTER_FAILURE = 2 * MAX_ANSWER_WAIT
"""How long a release that has failed for another reason is still judged, for its other services' sake."""


class ReleaseJudge:
    """One leader's view of one release. Call `queries`, and then `look` with their results."""

    def __init__(self) -> None:
        self._watches: dict[str, _Watch] = {}
        self._faults = defaultdict[str, FaultExcuse](FaultExcuse)
        self._reported_excuse = ""
        self._answered_after = 0

    def queries(self, now: int, state: ClusterState, release: Release) -> dict[str, Query]:
        """Return what to ask the nodes now, by routed service."""
        if release.awaits_baselines:
            return baseline.queries(state, release, set(release.changed))
        rollout = Rollout(now, state, release)
        is_idle = rollout.is_suspended and not rollout.is_updating
        return {
            routed.name: query_for(state, routed, (*watch.demands, *watch.failed_before))
            for routed, watch in self._current(now, state, release, rollout)
            if watch.began_at < now and not (is_idle and watch.is_clear)
        }

    def look(
        self, now: int, state: ClusterState, release: Release, samples: Mapping[str, Sample]
    ) -> JudgeRelease | None:
        """Take in the samples, and return what to submit."""
        if release.awaits_baselines:
            found = baseline.from_samples(now, state, release, set(release.changed), samples)
            return JudgeRelease(id=release.id, state="judging" if found else "cancelled", baselines=found)
        if release.ended_at and now >= release.ended_at + AFTER_FAILURE:
            return JudgeRelease(id=release.id, state="cancelled")
        rollout = Rollout(now, state, release)
        is_over = not (release.steps or rollout.is_updating or rollout.is_suspended)
        suspicion = reported_excuse = unrepaired = ""
        statuses: dict[str, int] = {}
        for routed, watch in self._current(now, state, release, rollout):
            excuse = self._faults[routed.name].check(now, state, routed) if watch.suspicion else ""
            if watch.began_at < now and routed.name in samples:
                watch.add(now, routed, samples[routed.name], rollout, excused=bool(excuse))
            if watch.failure:
                return JudgeRelease(id=release.id, state="failed", reason=watch.failure, service=routed.name)
            self._answered_after = max(self._answered_after, watch.unavailable_for(now))
            is_over = is_over and watch.is_clear
            unrepaired = unrepaired or probes.describe_failure(watch.failed_before, watch.statuses)
            statuses |= watch.statuses
            if watch.suspicion and not suspicion:
                suspicion = excuse + watch.suspicion
                reported_excuse = excuse
        if is_over:
            return JudgeRelease(
                id=release.id,
                state="passed",
                reason=unrepaired,
                answered_after=self._answered_after,
                statuses=statuses,
            )
        was_suspected = bool(release.route_check and release.route_check.reason)
        if (bool(suspicion), reported_excuse) == (was_suspected, self._reported_excuse):
            return None
        self._reported_excuse = reported_excuse
        return JudgeRelease(id=release.id, state="judging", reason=suspicion)

    def _current(
        self, now: int, state: ClusterState, release: Release, rollout: Rollout
    ) -> Iterator[tuple[Service, _Watch]]:
        """Yield each routed service with its watch, which begins again with each start of a task."""
        assert release.route_check is not None
        for before in release.route_check.baselines:
            routed = state.service_named(before.service)
            if routed is None or not rollout.is_judged_by(routed):
                continue
            watch = self._watches.get(routed.name)
            if watch is None or watch.began_at < rollout.started_at(routed) or watch.spec != routed.spec:
                watch = self._watches[routed.name] = _Watch(now, state, routed, before)
            yield routed, watch


class _Streak(NamedTuple):
    """A route's probes have all failed `since` one time, and with this `status` since another."""

    since: int
    status: int
    status_since: int


class _Watch:
    """A routed service's probes and requests, for as long as the same tasks run."""

    def __init__(self, now: int, state: ClusterState, routed: Service, before: RouteBaseline) -> None:
        self.began_at = self._excused_at = now
        self.spec = routed.spec
        statuses = {(one.route, one.health): one.status for one in before.probes}
        self.demands = {
            route: SUCCEED if route.health and passes(status, SUCCEED) else PASS
            for route in probes.probed_routes(routed)
            if (status := statuses.get((route.address, route.health)))
        }
        """What each route must answer. One whose probe is new, or failed before, is left out."""
        proven = probes.proven_routes(state, routed)
        self.failed_before = [
            route for route in probes.probed_routes(routed) if route in proven and route not in self.demands
        ]
        self.statuses: dict[str, int] = {}
        """The latest answers of the routes that `failed_before`. They do not count against the release."""
        self.is_clear = False
        """Whether it has seen enough, and has no objection."""
        self.suspicion = self.failure = ""
        self._streaks: dict[Route, _Streak] = {}
        self._baseline = trend.Baseline(Proportion(before.failures, before.requests), before.waiting)
        self._totals: dict[tuple[str, str], Outcomes] = {}
        self._counted_since = now
        self._trend = trend.Trend()

    def unavailable_for(self, now: int) -> int:
        """Return for how long the probes of some route have all failed."""
        return max((now - streak.since for streak in self._streaks.values()), default=0)

    def add(self, now: int, routed: Service, sample: Sample, rollout: Rollout, *, excused: bool) -> None:
        """Judge again after a sample. While errors are `excused`, they are only suspected."""
        self.suspicion = self.failure = ""
        answered = sample.statuses.keys() & {route.address for route in self.failed_before}
        self.statuses = {address: sample.statuses[address] for address in sorted(answered)}
        warm_up = rollout.warm_up(routed)
        answer_wait = max(rollout.answer_wait(routed), warm_up)
        # The judge of its own update goes first, and its old tasks may not suit the new backends.
        error_wait = answer_wait if is_updating(routed) else max(ERROR_WAIT, warm_up)
        if excused:
            self._streaks.clear()
        for route in self.demands:
            if route.address in sample.statuses:
                self._add_answer(now, route, sample.statuses[route.address], answer_wait, error_wait)
        has_failed_probe = bool(self.suspicion)
        # An outage may be a slow start, so the limits of the probes decide about it alone.
        is_down = self.unavailable_for(now) >= trend.GRACE
        is_warming_up = now < self.began_at + warm_up
        excused = excused or is_down or (is_warming_up and bool(self._trend.worse))
        self._add_requests(now, sample, excused=excused)
        if self._trend.suspicion and not has_failed_probe:
            self.suspicion = f"{self._trend.suspicion}, at service {routed.name}"
        if self._trend.worse and not is_warming_up and not is_updating(routed):
            self.failure = f"{self._trend.worse}, at service {routed.name}"
        if excused and self.suspicion:
            self._excused_at = now
        is_complete = sample.traffic and all(route.address in sample.statuses for route in self.demands)
        monitor = MONITOR + (MAX_EXTENSION if self.suspicion or not is_complete else 0)
        self.is_clear = not has_failed_probe and now >= max(self._counted_since, self._excused_at) + monitor

    def _add_answer(self, now: int, route: Route, status: int, answer_wait: int, error_wait: int) -> None:
        if passes(status, self.demands[route]):
            self._streaks.pop(route, None)
            return
        streak = self._streaks.get(route) or _Streak(now, status, now)
        if streak.status != status:
            streak = _Streak(streak.since, status, now)
        self._streaks[route] = streak
        self.suspicion = probes.describe_status(route, status)
        is_error = status and status not in answers.NOT_READY and now >= streak.status_since + error_wait
        if is_error or now >= streak.since + answer_wait:
            waited = error_wait if is_error else answer_wait
            advice = "" if is_error else f" (for a slower start, raise the label {readiness.LABEL})"
            self.failure = f"{self.suspicion} for {waited // SECOND} s, unlike before the release{advice}"

    def _add_requests(self, now: int, sample: Sample, *, excused: bool) -> None:
        if not self._totals and sample.traffic:
            self._counted_since = now
        added = TaskTraffic()
        for key, one in sample.traffic.items():
            added += TaskTraffic(one.total.since(self._totals.get(key, one.total)), one.waiting)
            self._totals[key] = one.total
        settled = added.total if now > self._counted_since + trend.GRACE else Outcomes()
        self._trend.add(now, self._baseline, added, settled, excused=excused)
