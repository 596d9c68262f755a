"""Judging the update of a routed service by its requests, while it runs and for ten minutes afterwards.

The proxies count for each task, so the first new replica is judged by itself, and a new leader finds the
figures where the last one left them. The cluster state has only a `TrafficCheck`, which keeps the update from
completing without a verdict. A service that has had no requests gets none, and so waits for nothing.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.model.commands import JudgeUpdate
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, TrafficCheck
from swarmpy.model.route_probes import passes
from swarmpy.model.specs import SECOND, service_view
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.lookup import needs
from swarmpy.plan.orchestrator.old_tasks import errors_before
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
RECONNECT = 3 * SECOND
"""How long errors are still excused once another service's new task runs."""


def due(now: int, state: ClusterState) -> Iterator[tuple[Service, TrafficCheck]]:
    """Yield the services that are to be judged, each with its check, which may not be stored yet."""
    for _, service in sorted((state.indexes["service", "judged"].get("") or {}).items()):
        check = _current_check(now, state, service)
        if check is not None:
            yield service, check


def _current_check(now: int, state: ClusterState, service: Service) -> TrafficCheck | None:
    update = service.update
    check = service.traffic_check
    if update is not None and update.state not in (UPDATING, COMPLETED):
        return None
    is_current = check and (not update or update.started_at == check.started_at)  # scaling clears `update`
    if check and is_current and check.spec_version == service.spec_version:
        is_open = check.state == "judging" or (check.state == "passed" and now < check.since + AFTERWARDS)
        return check if is_open else None
    if update is None or (update.completed_at and now >= update.completed_at + AFTERWARDS):
        return None
    releases = reversed(history.releases_of(state, history.stack_of(service)))
    release = next((one for one in releases if service.name in one.changed), None)
    if (release and release.source == "rollback") or not service_view(service.previous_spec or "{}").routes:
        return None
    number = release.number if release else 0
    return TrafficCheck(spec_version=service.spec_version, started_at=update.started_at, release=number)


def is_updating(service: Service) -> bool:
    """Return whether the update can still fail."""
    return service.update is not None and service.update.state == UPDATING


class UpdateJudge:
    """One leader's view of one update. A new leader is late at worst."""

    def __init__(self, now: int, service: Service, check: TrafficCheck) -> None:
        self.ends_at: int | None = None
        """When the update would complete if it were not judged; None while slots remain."""
        self._began_at = self._excused_at = now
        self._baseline = trend.Baseline(Proportion(check.failures, check.requests), check.waiting)
        self._is_baseline_final = check is service.traffic_check
        self._old_total_at_start: Outcomes | None = None
        self._new_totals: dict[str, Outcomes] = {}
        self._trend = trend.Trend()
        self._faults = needs.FaultExcuse()
        self._excuse = self._reported_excuse = ""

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
        self._excuse = self._faults.check(now, state, service) if self._trend.suspicion else ""
        excused = bool(self._excuse) or now < needs.neighbours_started_at(now, state, service) + RECONNECT
        if excused:
            self._excused_at = now
        previous = _previous_tasks(state, service, check.started_at)
        if not self._is_baseline_final:
            self._revise_baseline(service, previous, check.started_at, tasks)
            # Otherwise what disturbs the old tasks too would raise it, and let a bad version pass.
            is_disturbed = excused or bool(needs.explaining_fault(state, service))
            self._is_baseline_final = complete and (is_disturbed or not is_updating(service))
        if not all(map(passes, errors_before(state, service).values())):  # it may have had no request yet
            self._baseline = self._baseline._replace(failures=trend.ALREADY_DOWN)
            self._is_baseline_final = True
        new = [task for task in state.tasks_of(service.id) if _is_new(service, task) and task.id in tasks]
        self._add_sample(now, new, tasks, _sum(previous, tasks).waiting, excused=excused)
        before = self._baseline
        check = replace(
            check, requests=before.failures.total, failures=before.failures.hits, waiting=before.waiting
        )
        if is_updating(service):
            return self._while_updating(now, state, service, check, complete=complete)
        if self._trend.worse:
            return _record(service, replace(check, state="worsened", reason=self._trend.worse))
        if check.state == "judging" and self._has_requests():
            return _record(service, replace(check, state="passed", reason=""))
        return None

    def _revise_baseline(
        self, service: Service, previous: list[Task], started_at: int, tasks: Mapping[str, TaskTraffic]
    ) -> None:
        """Take the error rate of the old tasks, including what they have served since the update began."""
        if serving := _last_serving(service, previous, started_at):
            old = _sum(serving, tasks)
            self._old_total_at_start = self._old_total_at_start or old.total
            meanwhile = old.total.since(self._old_total_at_start)
            failures = trend.usual_failures(_sum(previous, tasks).recent, old.latest, meanwhile)
            self._baseline = self._baseline._replace(failures=failures)
        elif self._old_total_at_start is None:  # otherwise they have been replaced, and no history is kept
            self._baseline = trend.Baseline(trend.ALREADY_DOWN)

    def _add_sample(
        self, now: int, new: list[Task], tasks: Mapping[str, TaskTraffic], old_waiting: int, *, excused: bool
    ) -> None:
        self._baseline = self._baseline._replace(waiting=max(self._baseline.waiting, old_waiting))
        # Long polls that are still on the old tasks explain no waiting request of the new ones.
        sample = TaskTraffic(waiting=old_waiting)
        settled = Outcomes()
        for task in new:
            added = tasks[task.id].total.since(self._new_totals.get(task.id, Outcomes()))
            sample += TaskTraffic(added, tasks[task.id].waiting)
            if now - task.state_since > trend.GRACE:
                settled += added
        self._new_totals = {task.id: tasks[task.id].total for task in new}
        self._trend.add(now, self._baseline, sample, settled, excused=excused)

    def _has_requests(self) -> bool:
        has_new = any(total.requests for total in self._new_totals.values())
        return bool(has_new or self._trend.suspicion or self._baseline.failures.total)

    def _while_updating(
        self, now: int, state: ClusterState, service: Service, check: TrafficCheck, *, complete: bool
    ) -> JudgeUpdate | None:
        config = service.view.update
        index = build_update_index(state, service, service_slots(state, service))
        progress = index.progress_at(now, config.delay)
        has_slots_left = progress.dirty or progress.in_flight
        self.ends_at = None if has_slots_left else progress.last_done_at + monitor_period(config)
        worse = self._trend.worse
        if worse and config.failure_action == "continue":
            return _record(service, replace(check, state="worsened", reason=worse))
        tolerated = self._baseline.tolerated
        failed_tasks = sum(one.failures > tolerated * one.requests for one in self._new_totals.values())
        if worse and max(1, failed_tasks) > config.max_failure_ratio * index.count_affected():
            return JudgeUpdate(service=service.id, check=replace(check, reason=worse), failed=True)
        if check.state != "judging" or not (service.awaits_verdict or self._has_requests()):
            return None
        suspicion = ""
        if self._trend.suspicion and not worse and config.failure_action != "continue":
            suspicion = self._excuse + self._trend.suspicion
        if complete and self._is_over(now, is_suspected=bool(suspicion)):
            return _record(service, replace(check, state="passed", reason=""))
        is_news = (bool(suspicion), self._excuse) != (bool(check.reason), self._reported_excuse)
        self._reported_excuse = self._excuse
        if is_news or not service.awaits_verdict or _has_risen(service.traffic_check, check):
            return _record(service, replace(check, reason=suspicion))
        return None

    def _is_over(self, now: int, *, is_suspected: bool) -> bool:
        if self.ends_at is None or not is_suspected:
            return self.ends_at is not None and now >= self.ends_at
        excused_for = min(max(0, self._excused_at - self.ends_at), needs.MAX_EXCUSE + MAX_EXTENSION)
        return now >= self.ends_at + excused_for + MAX_EXTENSION


def _record(service: Service, check: TrafficCheck) -> JudgeUpdate:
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
