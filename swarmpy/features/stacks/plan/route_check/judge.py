"""Compares a stack's routes with their baselines while a release is rolled out.

The limits are those for a routed service's own update. The timers are not stored: a new leader starts them
again, so its verdict is late at worst.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import NamedTuple

from swarmpy.features.stacks.plan.route_check.rollout import Rollout
from swarmpy.features.stacks.plan.route_check.sample import Query, Sample, probed_routes, query_for
from swarmpy.model.commands import JudgeRelease
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Release, RouteBaseline, Service
from swarmpy.model.route_probes import PASS, SUCCEED, passes
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.agent.tasks import answers, readiness
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.traffic import trend
from swarmpy.plan.traffic.proportions import Proportion
from swarmpy.plan.traffic.updates import MAX_EXTENSION
from swarmpy.state.cluster_state import ClusterState

MONITOR = 5 * SECOND
"""How long the routes are watched once they answer. An update with a longer monitor period extends it."""
ERROR_WAIT = int(answers.ERROR_WAIT * SECOND)
START_WAIT = int(readiness.ROUTE_WAIT * SECOND)
AFTER_FAILURE = 2 * START_WAIT
"""How long a release that has failed for another reason is still judged, for its other services' sake."""


class ReleaseJudge:
    """One leader's view of one release. Call `queries`, and then `look` with their results."""

    def __init__(self) -> None:
        self._watches: dict[str, _Watch] = {}

    def queries(self, now: int, state: ClusterState, release: Release) -> dict[str, Query]:
        """Return what to ask the nodes now, by routed service."""
        rollout = Rollout(now, state, release)
        is_idle = rollout.is_suspended and not rollout.is_updating
        return {
            routed.name: watch.query(state, routed)
            for routed, watch in self._current(rollout)
            if not rollout.is_in_transition(routed) and not (is_idle and watch.is_clear)
        }

    def look(
        self, now: int, state: ClusterState, release: Release, samples: Mapping[str, Sample]
    ) -> JudgeRelease | None:
        """Take in the samples, and return what to submit."""
        if release.ended_at and now >= release.ended_at + AFTER_FAILURE:
            return JudgeRelease(id=release.id, state="cancelled")
        rollout = Rollout(now, state, release)
        is_over = not (release.steps or rollout.is_updating or rollout.is_suspended)
        suspicion = ""
        for routed, watch in self._current(rollout):
            if watch.has_asked and routed.name in samples:
                watch.add(now, routed, samples[routed.name], rollout.warm_up(routed))
            if watch.failure and not is_updating(routed):  # otherwise the judge of that update goes first
                return JudgeRelease(id=release.id, state="failed", reason=watch.failure, service=routed.name)
            is_over = is_over and watch.is_clear
            suspicion = suspicion or watch.suspicion
        if is_over:
            return JudgeRelease(id=release.id, state="passed")
        if release.route_check and bool(suspicion) != bool(release.route_check.reason):
            return JudgeRelease(id=release.id, state="judging", reason=suspicion)
        return None

    def _current(self, rollout: Rollout) -> Iterator[tuple[Service, _Watch]]:
        """Yield each routed service with its watch, which starts again with each start of a task."""
        check = rollout.release.route_check
        assert check is not None
        for before in check.baselines:
            routed = rollout.state.service_named(before.service)
            if routed is None or not rollout.is_judged_by(routed):
                continue
            subject = (routed.spec_version, frozenset(task.id for task in rollout.new_tasks(routed)))
            watch = self._watches.get(routed.name)
            if watch is None or watch.subject != subject or rollout.is_in_transition(routed):
                watch = self._watches[routed.name] = _Watch(rollout.now, before, subject)
            yield routed, watch


class _Streak(NamedTuple):
    """A route's probes have all failed `since` one time, and with this `status` since another."""

    since: int
    status: int
    status_since: int


class _Watch:
    """A routed service's probes and requests, for as long as the same tasks run."""

    def __init__(self, now: int, before: RouteBaseline, subject: tuple[int, frozenset[str]]) -> None:
        self.subject = subject
        self.has_asked = False
        self.is_clear = False
        """Whether it has seen enough, and has no objection."""
        self.suspicion = self.failure = ""
        self._before = before
        self._began_at = self._counted_since = self._probed_since = now
        self._streaks: dict[str, _Streak] = {}
        self._passed: set[str] = set()
        """These two are by route address."""
        self._totals: dict[tuple[str, str], Outcomes] = {}
        self._trend = trend.Trend()
        self._excused_rise = ""
        """A rise that was taken for a slow start. It stays a suspicion while the count begins again."""

    def query(self, state: ClusterState, routed: Service) -> Query:
        """Return the next query. During the service's own update, its agents do the probing."""
        self.has_asked = True
        return query_for(state, routed, () if is_updating(routed) else self._demands(routed))

    def _demands(self, routed: Service) -> dict[Route, str]:
        """Return what each route must answer. One whose probe is new or failed before is left out."""
        before = {(one.route, one.health): one.status for one in self._before.probes}
        return {
            route: SUCCEED if route.health and passes(status, SUCCEED) else PASS
            for route in probed_routes(routed)
            if (status := before.get((route.address, route.health)))
        }

    def add(self, now: int, routed: Service, sample: Sample, warm_up: int) -> None:
        """Judge again after a sample."""
        self.suspicion = self.failure = ""
        if is_updating(routed):
            self._probed_since = now
        demands = self._demands(routed)
        for route, demand in demands.items():
            if route.address in sample.statuses:
                self._add_answer(now, route, demand, sample.statuses[route.address], warm_up)
        self._add_requests(now, routed, sample, warm_up)
        has_answers = bool(sample.traffic) and all(route.address in sample.statuses for route in demands)
        if self._streaks:
            ends_at = self._probed_since + max(START_WAIT, warm_up) + MAX_EXTENSION
        elif not has_answers:
            ends_at = self._probed_since + MAX_EXTENSION
        else:
            ends_at = self._counted_since + MONITOR + (MAX_EXTENSION if self.suspicion else 0)
        self.is_clear = now >= ends_at

    def _add_answer(self, now: int, route: Route, demand: str, status: int, warm_up: int) -> None:
        if passes(status, demand):
            self._passed.add(route.address)
            self._streaks.pop(route.address, None)
            return
        streak = self._streaks.get(route.address) or _Streak(now, status, now)
        if streak.status != status:
            streak = _Streak(streak.since, status, now)
        self._streaks[route.address] = streak
        outcome = f"status {status}" if status else "no answer"
        self.suspicion = f"GET {route.host}{answers.probe_path(route)} got {outcome}"
        limits = [(streak.since, max(START_WAIT, warm_up))]
        if status and status not in answers.NOT_READY:
            limits.append((streak.status_since, max(ERROR_WAIT, warm_up)))
        for since, limit in limits:
            if now >= since + limit:
                self.failure = f"{self.suspicion} for {limit // SECOND} s, unlike before the release"

    def _add_requests(self, now: int, routed: Service, sample: Sample, warm_up: int) -> None:
        if not self._totals:
            self._counted_since = now
        added = TaskTraffic()
        for key, one in sample.traffic.items():
            added += TaskTraffic(one.total.since(self._totals.get(key, one.total)), one.waiting)
            self._totals[key] = one.total
        before = trend.Baseline(
            Proportion(self._before.failures, self._before.requests), self._before.waiting
        )
        settled = added.total if now > self._counted_since + trend.GRACE else Outcomes()
        self._trend.add(now, before, added, settled, excused=False)
        where = f" at service {routed.name}"
        if now >= self._counted_since + trend.QUIET:
            self._excused_rise = ""
        if rise := self._trend.suspicion or self._excused_rise:
            self.suspicion = self.suspicion or f"{rise},{where}"
        if self._is_down(now) or (self._trend.worse and now < self._began_at + warm_up):
            self._excused_rise = self._trend.worse
            self._trend = trend.Trend()
            self._totals.clear()
            self._counted_since = now
        elif self._trend.worse:
            self.failure = f"{self._trend.worse},{where}"

    def _is_down(self, now: int) -> bool:
        """Return whether the probes show an outage. It may be a slow start, so their limits decide alone."""
        return any(
            key not in self._passed or now >= one.since + trend.GRACE for key, one in self._streaks.items()
        )
