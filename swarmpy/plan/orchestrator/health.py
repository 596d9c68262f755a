"""Health checks: when a task that fails its check is stopped, and whether it gets traffic until then.

Checks are written for Compose, which stops nothing. Many ask a database or a cache, and few allow for a slow
start. A node therefore only reports an unhealthy task, and the leader compares it with its siblings:

    it has not been healthy yet      stopped when its allowance ends, which then doubles
    it is a volume's only writer     keeps its traffic, and is restarted once
    most replicas are healthy        loses its traffic, and is stopped
    most replicas are unhealthy      all keep their traffic; one is replaced, and the rest if that has helped

To stop a task, the leader lets its node do what Swarm's always does. The task then fails, and its restart
policy applies. To replace one, it evicts it, and the drainer follows the service's update order.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.images import pushed_id
from swarmpy.model.labels import BUILT_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_START_SECONDS
from swarmpy.model.objects import HealthAction, Service, Task, TaskHealth
from swarmpy.model.specs import SECOND, service_view
from swarmpy.plan import pause
from swarmpy.plan.lookup import needs
from swarmpy.plan.orchestrator.enforcer import evict, is_evicted
from swarmpy.plan.orchestrator.restart_policy import may_restart
from swarmpy.plan.orchestrator.slots import service_slots, with_state
from swarmpy.plan.orchestrator.update_failures import PAUSED, UPDATING, is_updating
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volumes import data
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_START = MAX_START_SECONDS * SECOND
"""How long a volume's only writer may take to become healthy, and the upper limit for any other task."""
RESTART_WAIT = 120 * SECOND
"""How long a task must be unhealthy before it is stopped although nothing serves in its place."""
WORKING_SITE_WAIT = 600 * SECOND
"""Like RESTART_WAIT, for a service's last task while the site in front of it still serves its visitors."""
MAX_BACKOFF = 3600 * SECOND
DEFAULT_INTERVAL = 30 * SECOND
"""Docker's default health check interval. It is also assumed for a check that only the image defines."""
REPORT_DELAY = 2 * SECOND


def is_left_to_leader(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task's node must leave it running if it is unhealthy.

    A new version in an update or a canary must pass its check, as in Swarm, and so must a job. See also
    `may_migrate`.
    """
    if not _is_enabled(state) or service is None or task.job or task.one_off or task.is_canary:
        return False
    is_new = task.spec_version == service.spec_version and task.spec_version != service.restart_version
    if is_new and service.update is not None and service.update.state == UPDATING:
        return False
    return not task.is_stopped_as_unhealthy


def may_migrate(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task may be migrating its data, so that its node gives it more time to start.

    That applies to a task that runs a new image from a registry, and is the only writer of its data. A built
    image gets no more time: its author knows its migrations, and would rather learn at once that a release is
    broken.
    """
    if service is None or service.update is None or service.update.state not in (UPDATING, PAUSED):
        return False
    if not _is_enabled(state) or task.job or task.one_off or task.is_canary or not service.previous_spec:
        return False
    container = task.view.container
    if BUILT_LABEL in service.view.labels or pushed_id(container):
        return False
    is_new = container.image != service_view(service.previous_spec).task_template.container.image
    return is_new and is_only_writer(state, service, task)


def migrates_with_dependencies(state: ClusterState, task: Task) -> bool:
    """Return whether the task is starting and may be migrating its data, possibly inside a service that it
    depends on.
    """
    if task.status.state is not TaskState.STARTING or task.desired is not TaskState.RUNNING:
        return False
    service = state.services.get(task.service_id)
    if service is None or not may_migrate(state, service, task):
        return False
    return bool(dependencies.required(service.view.labels))


def _is_enabled(state: ClusterState) -> bool:
    return state.cluster is not None and (state.cluster.health_grace or pause.is_paused(state))


def is_only_writer(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task has data of its own, in a volume or a bind mount."""
    return any(item.is_only_writer for item in data.classify(state, task, service))


def with_traffic(state: ClusterState, running: Sequence[Task]) -> Sequence[Task]:
    """Return those of a service's running tasks whose health allows them traffic."""
    unhealthy = sum(task.status.unhealthy for task in running)
    if not unhealthy:
        return running
    remaining = [task for task in running if not task.is_stopped_as_unhealthy]
    if 2 * unhealthy > len(running):
        return remaining
    service = state.services.get(running[0].service_id)
    return [task for task in remaining if not task.status.unhealthy or is_only_writer(state, service, task)]


def plan(now: int, state: ClusterState) -> Plan:
    """Stop or replace the unhealthy tasks that are due, and cancel the repairs that are no longer needed."""
    changes: list[Change] = []
    wake_times: list[int] = []
    for service_id in sorted({task.service_id for task in state.unhealthy_tasks()}):
        service = state.services.get(service_id)
        if service is None:
            continue
        replicas = Replicas(state, service)
        if withdrawn := list(replicas.withdrawals()):
            changes += withdrawn
            wake_times.append(now)
            continue
        for repair in replicas.repairs():
            if repair.due > now:
                wake_times.append(repair.due)
            else:
                changes += pause.unless_paused(state, repair.task, repair.reason, _carry_out(repair))
    return Plan(tuple(changes), earliest(wake_times))


@dataclass(frozen=True, slots=True)
class Repair:
    """What is done about an unhealthy task if nothing changes until `due` (cluster time, ns)."""

    task: Task
    due: int
    health: TaskHealth
    """The task's record afterwards. It has the action, and what the replacement inherits."""
    reason: str
    """The evidence, without the check's output."""


def _carry_out(repair: Repair) -> Put:
    task = replace(repair.task, health=repair.health)
    if repair.health.action == "replace":
        return evict(task, repair.reason, error=repair.reason)
    return Put(task, f"task {task.name} is stopped: {repair.reason}")


class Replicas:
    """The health of one service's tasks."""

    def __init__(self, state: ClusterState, service: Service) -> None:
        self._state = state
        self._service = service
        self._slots = {slot.slot_key: slot for slot in service_slots(state, service)}
        self._live = [task for slot in self._slots.values() for task in slot.live]
        self.unhealthy = [task for task in self._live if task.status.unhealthy]
        self._healthy = [task for task in self._live if task.is_healthy]
        self.failing_dependency = needs.failing_dependency(state, service)

    @property
    def are_most_failing(self) -> bool:
        """Whether more slots fail their check than pass it.

        A slot whose task is being restarted for its health counts as failing.
        """
        passing = {task.slot_key for task in self._healthy}
        failing = {task.slot_key for task in self._live if task.health is not None} - passing
        return len(failing) > len(passing)

    def withdrawals(self) -> Iterator[Put]:
        """Cancel the actions against tasks that have recovered, and the evictions that would delay an
        update.
        """
        for task in self._live:
            health = task.health
            if health is None or not health.action or task.status.state > TaskState.RUNNING:
                continue
            if task.status.unhealthy and not (health.action == "replace" and is_updating(self._service)):
                continue
            status = task.status
            if health.action == "replace":
                status = replace(status, message="started", err="")
            kept = replace(task, status=status, health=replace(health, action=""))
            yield Put(kept, f"task {task.name} is not replaced for its health after all")

    def repairs(self) -> Iterator[Repair]:
        """Yield the repairs to come."""
        replicas: list[Task] = []
        writers: list[Task] = []
        for task in self.unhealthy:
            if not is_left_to_leader(self._state, self._service, task):
                continue
            if task.status.state is TaskState.STARTING:
                yield from self._retry_start(task)
            elif _record(task).action:
                yield from self._make_room(task)
            elif is_evicted(task):
                continue
            elif is_only_writer(self._state, self._service, task):
                writers.append(task)
            else:
                replicas.append(task)
        if not self.are_most_failing:
            yield from map(self._stop_outlier, replicas)
            replicas = []
        if self.failing_dependency or is_updating(self._service) or self.is_trying:
            return
        yield from self._restart_writer(list(filter(self._would_be_restarted, writers)))
        yield from self._replace(list(filter(self._would_be_restarted, replicas)))

    def _retry_start(self, task: Task) -> Iterator[Repair]:
        """Stop a task that has not become healthy in time.

        Its start allowance begins again when a dependency recovers.
        """
        if self.failing_dependency:
            return
        health = _record(task)
        allowance = max(health.start_allowance, health.since - task.state_since)
        if is_only_writer(self._state, self._service, task):
            allowance = MAX_START
        elif task.replaces and not health.start_allowance and self.are_most_failing:
            allowance = max(allowance, RESTART_WAIT)  # after a power cut, everything starts slowly
        due = max(task.state_since, needs.recovered_at(self._state, self._service)) + allowance
        doubled = min(2 * max(allowance, SECOND), MAX_START)
        reason = f"it did not pass its health check within {allowance // SECOND} s of its start"
        yield Repair(task, due, replace(health, action="stop", start_allowance=doubled), reason)

    def _stop_outlier(self, task: Task) -> Repair:
        due = self._settled_at(task)
        if self.failing_dependency:
            due += RESTART_WAIT
        reason = "it fails its health check, which its siblings pass"
        return Repair(task, due, replace(_record(task), action="stop"), reason)

    def _restart_writer(self, writers: list[Task]) -> Iterator[Repair]:
        """Restart one of the unhealthy tasks that are their volume's only writer.

        They are restarted one at a time, and a task that is itself the result of such a restart is left
        alone.
        """
        untried = [task for task in writers if not _record(task).restarts]
        if untried:
            task = min(untried, key=lambda one: (one.health_changed_at, one.id))
            since = max(task.health_changed_at, needs.recovered_at(self._state, self._service))
            wait = RESTART_WAIT
            # its health check may depend on that neighbour
            if needs.has_unhealthy_neighbour(self._state, self._service):
                wait = self._last_task_wait()
            reason = f"it has failed its health check for {wait // SECOND} s"
            yield Repair(task, since + wait, _counted(task, "stop"), reason)

    def _replace(self, failing: list[Task]) -> Iterator[Repair]:
        """Replace the tasks that failed before a healthy one started, or else one of them as a trial.

        Further trials use the same slot, so a cause that no replacement cures costs one replica at most.
        """
        newest = max((task.state_since for task in self._healthy), default=0)
        chosen = [task for task in failing if task.health_changed_at < newest]
        reason = "it fails its health check, which a new task passes"
        if failing and not chosen:
            chosen = [max(failing, key=lambda task: (_record(task).restarts, task.id))]
            reason = "most replicas fail their health check, and a new task may pass it"
        overlaps = self._service.update_order == "start-first" and not self._service.view.is_global
        is_last = len(self._healthy) + len(self.unhealthy) == 1 and not overlaps
        for task in chosen:
            restarts = _record(task).restarts
            wait = self._last_task_wait() if is_last else 0
            if restarts:
                wait = max(wait, min(RESTART_WAIT * 2 ** (restarts - 1), MAX_BACKOFF))
            due = max(self._settled_at(task), task.health_changed_at + wait)
            yield Repair(task, due, _counted(task, "replace"), reason)

    def _last_task_wait(self) -> int:
        """Return how long a task is left running if nothing would serve in its place.

        The wait is longer while the site in front of the task still works. That shows that the task is not
        deadlocked, and its replacement might stay unhealthy.
        """
        routed = [self._service] if self._service.view.routes else []
        routed += needs.routed_in_front(self._state, self._service)
        records = filter(None, (self._state.route_health.get(one.id) for one in routed))
        is_failing = any(record.failures for record in records)
        return WORKING_SITE_WAIT if routed and not is_failing else RESTART_WAIT

    def _make_room(self, task: Task) -> Iterator[Repair]:
        """Stop an evicted task if its replacement finds no node beside it."""
        newest = self._slots[task.slot_key].live[-1]
        if newest.status.state < TaskState.ASSIGNED and not self.failing_dependency:
            reason = "it fails its health check, and its replacement has no room beside it"
            stopped = replace(_record(task), action="stop")
            yield Repair(task, newest.created_at + self._last_task_wait(), stopped, reason)

    @property
    def is_trying(self) -> bool:
        """Whether a repair has begun and its new task is not healthy yet."""
        return any(
            task.health is not None and (task.health.action or task.status.state is not TaskState.RUNNING)
            for task in self._live
        )

    def _settled_at(self, task: Task) -> int:
        """Return when every replica has run its check again since the last change of health.

        Replicas notice the beginning and the end of a common cause up to one interval apart.
        """
        check = task.view.container.healthcheck
        interval = check.interval if check is not None and check.interval else DEFAULT_INTERVAL
        running = (one for one in self._live if one.status.state is TaskState.RUNNING)
        changed_at = max(one.health_changed_at for one in running)
        if self.are_most_failing:
            changed_at = max(changed_at, needs.recovered_at(self._state, self._service))
        return changed_at + interval + REPORT_DELAY

    def _would_be_restarted(self, task: Task) -> bool:
        slot = self._slots[task.slot_key]
        return may_restart(slot, with_state(task, task.health_changed_at, TaskState.FAILED, ""))


def _record(task: Task) -> TaskHealth:
    return task.health or TaskHealth()


def _counted(task: Task, action: HealthAction) -> TaskHealth:
    health = _record(task)
    return replace(health, action=action, restarts=health.restarts + 1)
