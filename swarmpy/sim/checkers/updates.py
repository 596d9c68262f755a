"""Update and rollback invariants: parallelism, start-first order, pauses and failure actions.

An update's outcome is determined by the first task that it creates in each slot. That task failed if it
exited on its own within the monitor period. Power loss and node loss do not count as failures.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Node, Service, Task, UpdateStatus
from swarmpy.model.specs import UpdateConfig
from swarmpy.plan.nodes.status import is_shutting_down
from swarmpy.plan.orchestrator import stop_first
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.scheduler.filters import task_requirements
from swarmpy.sim.checkers.base import CheckFailure
from swarmpy.sim.checkers.tasks import is_eligible
from swarmpy.sim.fakes.containers import Container
from swarmpy.state.cluster_state import ClusterState

SlotKey = tuple[str, int | str]
"""(service ID, slot number), or (service ID, node ID) for a global service."""
PAUSED_STATES = ("paused", "rollback_paused")
ACTIVE_STATES = ("updating", "rollback_started")
MANUAL_ROLLBACK_MESSAGE = "manually requested rollback"
NO_PREVIOUS_SPEC_MESSAGE = "there is no previous spec"
FAILED_TASK_PREFIX = "failure or early termination of task "


@dataclass(slots=True)
class ServiceHistory:
    """Per-service history, tracked independently of the store."""

    previous: tuple[str, int] | None = None
    """The (spec, spec version) that a rollback must restore."""
    created_tasks: set[str] = field(default_factory=set)
    """IDs of the tasks created since the current spec version took effect."""


class UpdateChecker:
    """Checks updates and rollbacks. `tasks` holds the last known version of every task."""

    def __init__(self, tasks: Mapping[str, Task]) -> None:
        self._tasks = tasks
        self._histories: dict[str, ServiceHistory] = {}
        self.update_tasks: set[str] = set()
        """IDs of the first task that an update created in each slot, and of its replacements."""
        self.lost_tasks: set[str] = set()
        """IDs of the tasks whose container was lost with its host."""
        self.state_counts: dict[str, int] = {}
        """Number of times updates entered each state. Tests use it to verify coverage."""

    def on_container_lost(self, container: Container) -> None:
        """Record a container lost with its host, unless it was unhealthy and due to fail anyway."""
        if container.health != "unhealthy":
            self.lost_tasks.add(container.task_id)

    def check_transition(
        self, old: ClusterState, new: ClusterState, new_tasks: Iterable[Task]
    ) -> Iterator[CheckFailure]:
        """Check one batch, which created `new_tasks`."""
        for key, service in new.services.rows.items():
            before = old.services.get(key)
            if before is not service:
                yield from self._check_service_change(before, service)
        advanced: set[str] = set()
        for task in new_tasks:
            if task.service_id not in new.services:
                continue
            created_tasks = self._histories[task.service_id].created_tasks
            previous = self._tasks.get(task.replaces)
            if previous and (
                previous.spec_version != task.spec_version
                or (previous.id in created_tasks and previous.id in self.update_tasks)
            ):
                self.update_tasks.add(task.id)
            if task.spec_version == new.services[task.service_id].spec_version:
                created_tasks.add(task.id)
            if _is_update_replacement(old, new, task):
                advanced.add(task.service_id)
        for key in sorted(advanced):
            yield from self._check_progress(old, new, new.services[key])

    # ------------------------------------------------------------ specs and states

    def _check_service_change(self, old: Service | None, new: Service) -> Iterator[CheckFailure]:
        """Record a created or changed service, and check its update status."""
        history = self._histories.setdefault(new.id, ServiceHistory())
        if old is None:
            return
        if new.spec_version != old.spec_version:
            history.created_tasks = set()
        previous = old.update
        current = new.update
        if current is not None and (previous is None or previous.state != current.state):
            self.state_counts[current.state] = self.state_counts.get(current.state, 0) + 1
        rollback_started = current is not None and current.state == "rollback_started" and current != previous
        if rollback_started and current is not None:
            yield from self._check_rollback(history, old, new, current)
        elif new.spec != old.spec:
            # Scaling during an active or paused update keeps the rollback target. So may a routed service's
            # next version, which the deployments scenario checks.
            is_unfinished = previous is not None and previous.state in ("updating", "paused")
            is_kept = bool(old.view.routes) and new.previous_spec_version == old.previous_spec_version
            if not (is_unfinished and (new.spec_version == old.spec_version or is_kept)):
                history.previous = old.spec, old.spec_version
        elif current is not None and current != previous:
            yield from self._check_state_change(new, previous, current)
        elif previous is not None and current is None:
            yield "update-state", f"update status of {new.name} was cleared without a spec change"

    def _check_rollback(
        self, history: ServiceHistory, old: Service, new: Service, status: UpdateStatus
    ) -> Iterator[CheckFailure]:
        """Check that a rollback restores exactly the previous spec, and was justified."""
        if (new.spec, new.spec_version) != history.previous:
            yield "rollback-restores", f"rollback of {new.name} did not restore the previous spec"
        if status.message == MANUAL_ROLLBACK_MESSAGE:
            history.previous = old.spec, old.spec_version
            return
        history.previous = None  # prevents alternating between two failing specs
        if (
            _active_config(old).failure_action != "rollback"
            or old.update is None
            or old.update.state != "updating"
        ):
            yield "failure-action", f"update of {new.name} was rolled back unexpectedly"
        yield from self._check_failed_task(new, status)

    def _check_state_change(
        self, service: Service, previous: UpdateStatus | None, current: UpdateStatus
    ) -> Iterator[CheckFailure]:
        """Check an update status change that left the spec unchanged."""
        if previous is not None and previous.state in PAUSED_STATES:
            yield "paused-stays", f"paused update of {service.name} became {current.state} without a request"
        if current.state not in PAUSED_STATES:
            return
        action = _active_config(service).failure_action
        if NO_PREVIOUS_SPEC_MESSAGE in current.message and self._histories[service.id].previous:
            yield "rollback-restores", f"{service.name} has a previous spec but was not rolled back to it"
        if action == "continue" or (action == "rollback" and "cannot be rolled back" not in current.message):
            yield (
                "failure-action",
                f"update of {service.name} is {current.state}, but its failure action is {action}",
            )
        yield from self._check_failed_task(service, current)

    def _check_failed_task(self, service: Service, status: UpdateStatus) -> Iterator[CheckFailure]:
        """Check that an update was aborted because of a task failure, not a host failure."""
        failed_task = self._tasks.get(status.message.partition(FAILED_TASK_PREFIX)[2].partition(";")[0])
        if failed_task is None:
            yield (
                "update-blames",
                f"{service.name} is {status.state} without a known failed task: {status.message}",
            )
        elif failed_task.id in self.lost_tasks:
            yield (
                "update-blames",
                f"{service.name} is {status.state} because of {failed_task.name}, which only lost its host",
            )

    # ------------------------------------------------------------ parallelism

    def _check_progress(
        self, old: ClusterState, new: ClusterState, service: Service
    ) -> Iterator[CheckFailure]:
        """Check that an update that started more slots is not paused and is within its parallelism."""
        previous = old.services.get(service.id)
        if (
            previous
            and previous.update
            and previous.update.state in PAUSED_STATES
            and previous.spec == service.spec
        ):
            yield (
                "paused-stays",
                f"update of {service.name} started another slot while {previous.update.state}",
            )
        allowed = _active_config(service).parallelism
        in_flight = self._count_in_flight(old, new, service)
        if 0 < allowed < in_flight:
            yield (
                "update-parallelism",
                (f"update of {service.name} has {in_flight} slots in flight; its parallelism is {allowed}"),
            )

    def _count_in_flight(self, old: ClusterState, state: ClusterState, service: Service) -> int:
        """Count the slots whose replacement task has not yet run, terminated or been deleted.

        Only tasks of the current spec version count. A task that lost its node and cannot be scheduled
        elsewhere does not block other slots.
        """
        created_tasks = self._histories[service.id].created_tasks
        started = {
            slot_key(task)
            for task in state.tasks_of(service.id)
            if task.id in created_tasks
            and task.id in self.update_tasks
            and task.desired <= TaskState.RUNNING
            and not _is_waiting_for_node(state, task)
            and not self._is_stranded(old, state, task)
        }
        done = {
            slot_key(self._tasks[key])
            for key in created_tasks
            if self._tasks[key].status.state >= TaskState.RUNNING
            or (key not in state.tasks and not self._tasks[key].only_pulls)
        }
        return len(started - done)

    def _is_stranded(self, old: ClusterState, new: ClusterState, task: Task) -> bool:
        """Whether `task` was pending because its predecessor's node is down, removed or drained, in either
        `old` or `new`.
        """
        known = old.tasks.get(task.id)
        before = self._tasks.get(task.replaces)
        if known is None or known.status.state >= TaskState.ASSIGNED or before is None or not before.node_id:
            return False
        return any(loses_tasks(state.nodes.get(before.node_id)) for state in (old, new))

    # ------------------------------------------------------------ convergence

    def check_converged(self, state: ClusterState, exempt: Iterable[str]) -> Iterator[CheckFailure]:
        """Check that every update has finished according to its failure action. `exempt` holds the IDs of
        services that cannot converge.
        """
        for service in state.services:
            status = service.update
            if status is None or status.state in PAUSED_STATES or service.id in exempt:
                continue
            if status.state in ACTIVE_STATES and any(is_eligible(service, node) for node in state.nodes):
                yield "update-ends", f"update of {service.name} is still {status.state}"
            config = _active_config(service)
            if config.failure_action == "continue":
                continue
            failed = [
                task for task in self._first_tasks(service, status) if _failed_within_monitor(task, config)
            ]
            slots = {slot_key(task) for task in self._tasks.values() if task.service_id == service.id}
            if failed and len(failed) / len(slots) > config.max_failure_ratio:
                yield (
                    "failure-action",
                    (
                        f"update of {service.name} is {status.state}, although {failed[0].name} and "
                        f"{len(failed) - 1} other tasks failed"
                    ),
                )

    def _first_tasks(self, service: Service, status: UpdateStatus) -> list[Task]:
        """Return the first task that the current update created in each slot to replace another version.

        Requesting the update again after a pause starts a new update.
        """
        first_tasks: dict[SlotKey, Task] = {}
        for key in self._histories[service.id].created_tasks:
            task = self._tasks[key]
            previous = self._tasks.get(task.replaces)
            known = first_tasks.get(slot_key(task))
            updated = previous is not None and previous.spec_version != task.spec_version
            if (
                updated
                and (not task.only_pulls or task.status.state in TERMINAL)  # else the real task decides
                and task.created_at >= status.started_at
                and (known is None or task.created_at < known.created_at)
            ):
                first_tasks[slot_key(task)] = task
        return [first_tasks[key] for key in sorted(first_tasks)]


def slot_key(task: Task) -> SlotKey:
    """Return the key of the task's slot."""
    return task.service_id, task.slot or task.node_id


def _active_config(service: Service) -> UpdateConfig:
    """Return the update or rollback config in effect. The default is one slot at a time."""
    rolls_back = service.update is not None and service.update.state.startswith("rollback")
    view = service.view
    return view.rollback if rolls_back else view.update


def is_start_first(service: Service) -> bool:
    """Whether the current update starts new tasks before stopping old ones."""
    rolls_back = service.update is not None and service.update.state.startswith("rollback")
    return (service.rollback_order if rolls_back else service.update_order) == "start-first"


def _failed_within_monitor(task: Task, config: UpdateConfig) -> bool:
    return exited_on_its_own(task) and task.ran_for < config.monitor


def loses_tasks(node: Node | None) -> bool:
    """Whether the node is removed, down, shutting down or drained."""
    if node is None or is_shutting_down(node):
        return True
    return node.status.state is NodeState.DOWN or node.view.availability == "drain"


def _is_waiting_for_node(state: ClusterState, task: Task) -> bool:
    """Whether a global service's task is waiting for a node that is not active or has no Engine."""
    node = state.nodes.get(task.node_id)
    waits = not task.slot and task.status.state < TaskState.ASSIGNED
    return (
        waits and node is not None and (node.view.availability != "active" or bool(node.description.problem))
    )


def _is_update_replacement(old: ClusterState, new: ClusterState, task: Task) -> bool:
    """Whether an update created `task` to replace one that could have kept running."""
    before = old.tasks.get(task.replaces)
    current = new.tasks.get(task.replaces)
    if before is None or current is None:
        return False  # only terminated tasks are deleted
    pulls = (item for item in old.tasks_of(task.service_id) if item.only_pulls and item.id not in new.tasks)
    if any((pull.replaces, pull.spec_version) == (task.replaces, task.spec_version) for pull in pulls):
        return False  # the slot was in flight already
    node = new.nodes.get(before.node_id)
    cancelled = current.status.state is TaskState.SHUTDOWN and before.status.state < TaskState.ASSIGNED
    return (
        before.spec_version != task.spec_version
        and before.desired == TaskState.RUNNING
        and before.status.state not in TERMINAL
        and (current.status.state not in TERMINAL or cancelled)
        and not loses_tasks(node)
    )


def _is_blocked_by(task: Task, old: Task) -> bool:
    """Whether `task` fell back to stop-first, and needs something that `old` can hold on its node."""
    needs = task_requirements(task)
    exclusive = needs.ports or needs.max_replicas or needs.cpus or needs.memory or needs.generic
    return task.replaces == old.id and stop_first.LABEL in task.labels and bool(exclusive or task.only_pulls)


def check_start_first(
    old: ClusterState, new: ClusterState, before: Task, after: Task
) -> Iterator[CheckFailure]:
    """Check that a start-first update stops a task only when another is running in its slot, or cannot."""
    service = new.services.get(after.service_id)
    node = new.nodes.get(after.node_id)
    if service is None or node is None or not is_start_first(service):
        return
    stopped = before.desired == TaskState.RUNNING and after.desired == TaskState.SHUTDOWN
    if not stopped or after.status.state is not TaskState.RUNNING or loses_tasks(node):
        return
    siblings = [
        item for item in new.tasks_of(service.id) if slot_key(item) == slot_key(after) and item is not after
    ]
    if any(_is_blocked_by(sibling, after) for sibling in siblings):
        return
    if not any(sibling.status.state is TaskState.RUNNING for sibling in siblings):
        yield "start-first", f"task {after.name} was stopped before its replacement was running"
