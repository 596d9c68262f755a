"""Judging the update of a routed service by its requests, while it runs and for ten minutes afterwards.

The proxies count for each task, so the first new replica is judged by itself, and a new leader finds the
figures where the last one left them. The cluster state has only a `TrafficCheck`, which keeps the update from
completing without a verdict. A service that has had no requests gets none, and so waits for nothing.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.model.commands import JudgeUpdate
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, Service, Task, TrafficCheck
from swarmpy.model.specs import SECOND, service_view
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan import levels
from swarmpy.plan.lookup.needs import MAX_START, is_neighbour_starting
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.orchestrator.update import COMPLETED, monitor_period
from swarmpy.plan.orchestrator.update_failures import UPDATING
from swarmpy.plan.orchestrator.update_index import build_update_index
from swarmpy.plan.releases import history
from swarmpy.plan.traffic import trend
from swarmpy.plan.traffic.proportions import Proportion, tolerated_errors
from swarmpy.state.cluster_state import ClusterState

AFTERWARDS = 600 * SECOND
"""How long after an update a rise is reported."""
MAX_EXTENSION = 90 * SECOND
"""How long a suspicion may keep an update from completing."""
NODE_WAIT = 10 * SECOND
"""How long a new leader waits for all nodes' counters before it passes an update."""


def due(now: int, state: ClusterState) -> Iterator[tuple[Service, TrafficCheck]]:
    """Yield the services that are to be judged, each with its check, which may not be stored yet."""
    for _, service in sorted((state.indexes["service", "judged"].get("") or {}).items()):
        check = _current_check(now, state, service)
        if check is not None and levels.is_available(state, levels.TRAFFIC_CHECKS):
            yield service, check


def _current_check(now: int, state: ClusterState, service: Service) -> TrafficCheck | None:
    update = service.update
    check = service.traffic_check
    if update is not None and update.state not in (UPDATING, COMPLETED):
        return None
    # Scaling clears the update's status.
    if (
        check
        and check.spec_version == service.spec_version
        and (not update or update.started_at == check.started_at)
    ):
        is_open = check.state == "judging" or (check.state == "passed" and now < check.since + AFTERWARDS)
        return check if is_open else None
    if update is None or (update.completed_at and now >= update.completed_at + AFTERWARDS):
        return None
    release = _release_of(state, service)
    if (release and release.source == "rollback") or not service_view(service.previous_spec or "{}").routes:
        return None
    return TrafficCheck(
        spec_version=service.spec_version,
        started_at=update.started_at,
        release=release.number if release else 0,
    )


def _release_of(state: ClusterState, service: Service) -> Release | None:
    releases = reversed(history.releases_of(state, history.stack_of(service)))
    return next((release for release in releases if service.name in release.changed), None)


def is_updating(service: Service) -> bool:
    """Return whether the update can still fail."""
    return service.update is not None and service.update.state == UPDATING


class UpdateJudge:
    """One leader's view of one update. A new leader is late at worst."""

    def __init__(self, now: int, service: Service, check: TrafficCheck) -> None:
        self.ends_at: int | None = None
        """When the update would complete if it were not judged; None while slots remain."""
        self._began_at = self._excused_at = now
        self._before = trend.Baseline(Proportion(check.failures, check.requests), check.waiting)
        self._is_final = check is service.traffic_check
        """Whether the baseline is no longer revised."""
        self._first_old: Outcomes | None = None
        self._totals: dict[str, Outcomes] = {}
        self._trend = trend.Trend()

    def look(
        self,
        now: int,
        state: ClusterState,
        service: Service,
        check: TrafficCheck,
        tasks: Mapping[str, TaskTraffic],
        *,
        complete: bool = True,
    ) -> JudgeUpdate | None:
        """Take in the tasks' totals, which are `complete` if all nodes answered. Return what to submit."""
        complete = complete or now >= self._began_at + NODE_WAIT
        excused = is_neighbour_starting(now, state, service)
        if excused:
            self._excused_at = now
        previous = _previous_tasks(state, service, check.started_at)
        if not self._is_final:
            self._revise_baseline(service, previous, check.started_at, tasks)
            self._is_final = complete and (excused or not is_updating(service))
        old_waiting = _sum(previous, tasks).waiting
        self._before = self._before._replace(waiting=max(self._before.waiting, old_waiting))
        new = [task for task in state.tasks_of(service.id) if _is_new(service, task) and task.id in tasks]
        self._add_sample(now, new, tasks, old_waiting, excused=excused)
        failures = self._before.failures
        check = replace(check, requests=failures.total, failures=failures.hits, waiting=self._before.waiting)
        if is_updating(service):
            return self._while_updating(now, state, service, check, complete=complete)
        if self._trend.worse:
            return _verdict(service, replace(check, state="worsened", reason=self._trend.worse))
        if check.state == "judging" and self._has_requests():
            return _verdict(service, replace(check, state="passed", reason=""))
        return None

    def _revise_baseline(
        self, service: Service, previous: list[Task], started_at: int, tasks: Mapping[str, TaskTraffic]
    ) -> None:
        serving = _last_serving(service, previous, started_at)
        if not serving:
            if self._first_old is None:  # otherwise the update has replaced them, and no history is kept
                self._before = trend.Baseline(trend.ALREADY_DOWN)
            return
        current = _sum(serving, tasks)
        if self._first_old is None:
            self._first_old = current.total
        meanwhile = current.total.since(self._first_old)
        failures = trend.usual_failures(_sum(previous, tasks).recent, current.latest, meanwhile)
        self._before = self._before._replace(failures=failures)

    def _add_sample(
        self, now: int, new: list[Task], tasks: Mapping[str, TaskTraffic], old_waiting: int, *, excused: bool
    ) -> None:
        # Long polls that are still on the old tasks explain no waiting request of the new ones.
        sample = TaskTraffic(waiting=old_waiting)
        settled = Outcomes()
        for task in new:
            added = tasks[task.id].total.since(self._totals.get(task.id, Outcomes()))
            sample += TaskTraffic(added, tasks[task.id].waiting)
            if now - task.state_since > trend.GRACE:
                settled += added
        self._totals = {task.id: tasks[task.id].total for task in new}
        self._trend.add(now, self._before, sample, settled, excused=excused)

    def _has_requests(self) -> bool:
        seen = any(total.requests for total in self._totals.values()) or self._trend.suspicion
        return bool(seen or self._before.failures.total)

    def _while_updating(
        self, now: int, state: ClusterState, service: Service, check: TrafficCheck, *, complete: bool
    ) -> JudgeUpdate | None:
        config = service.view.update
        index = build_update_index(state, service, service_slots(state, service))
        progress = index.progress_at(now, config.delay)
        self.ends_at = None
        if not (progress.dirty or progress.in_flight):
            self.ends_at = progress.last_done_at + monitor_period(config)
        if worse := self._trend.worse:
            failed = sum(
                one.failures > self._before.tolerated * one.requests for one in self._totals.values()
            )
            if config.failure_action == "continue":
                return _verdict(service, replace(check, state="worsened", reason=worse))
            if max(1, failed) > config.max_failure_ratio * index.count_affected():
                return JudgeUpdate(service=service.id, check=replace(check, reason=worse), failed=True)
        if check.state != "judging" or not (service.awaits_verdict or self._has_requests()):
            return None
        suspicion = "" if worse or config.failure_action == "continue" else self._trend.suspicion
        if complete and self._is_over(now, is_suspected=bool(suspicion)):
            return _verdict(service, replace(check, state="passed", reason=""))
        is_news = bool(suspicion) != bool(check.reason) or _has_risen(service.traffic_check, check)
        return (
            _verdict(service, replace(check, reason=suspicion))
            if is_news or not service.awaits_verdict
            else None
        )

    def _is_over(self, now: int, *, is_suspected: bool) -> bool:
        if self.ends_at is None:
            return False
        excused_for = min(max(0, self._excused_at - self.ends_at), MAX_START)
        return now >= self.ends_at + (excused_for + MAX_EXTENSION if is_suspected else 0)


def _verdict(service: Service, check: TrafficCheck) -> JudgeUpdate:
    return JudgeUpdate(service=service.id, check=check)


def _has_risen(stored: TrafficCheck | None, check: TrafficCheck) -> bool:
    """Return whether the next leader would need the revised baseline."""
    old = Proportion(stored.failures, stored.requests).observed if stored else 0.0
    return Proportion(check.failures, check.requests).observed > tolerated_errors(old)


def _sum(some: list[Task], tasks: Mapping[str, TaskTraffic]) -> TaskTraffic:
    return sum((tasks[task.id] for task in some if task.id in tasks), TaskTraffic())


def _previous_tasks(state: ClusterState, service: Service, started_at: int) -> list[Task]:
    """Return the tasks of the version that a rollback would return to or, if it never served, the others."""
    old = [task for task in state.tasks_of(service.id) if task.spec_version != service.spec_version]
    previous = [task for task in old if task.spec_version == service.previous_spec_version]
    return previous if _last_serving(service, previous, started_at) else old


def _last_serving(service: Service, tasks: list[Task], started_at: int) -> list[Task]:
    """Return the tasks that served when the update began, or else until a failed update stopped them."""
    if serving := [task for task in tasks if _served_at(task, started_at)]:
        return serving
    previous = (task for task in tasks if task.spec_version == service.previous_spec_version)
    last = sorted(previous, key=lambda task: task.created_at)[-1:]
    return [task for task in last if _served_at(task, task.state_since)]


def _is_new(service: Service, task: Task) -> bool:
    is_running = task.desired is TaskState.RUNNING and task.status.state is TaskState.RUNNING
    return is_running and task.spec_version == service.spec_version and not task.is_canary


def _served_at(task: Task, time: int) -> bool:
    """Return whether the task was running then, and has not crashed since."""
    if task.is_canary or exited_on_its_own(task):
        return False
    return task.status.state is TaskState.RUNNING or (task.ran_for > 0 and task.state_since >= time)
