"""Invariants of updates and rollbacks (21), over each step of the store and at rest.

What belongs here: how many slots are under way, what a start-first update may stop, pauses, what a rollback
brings back, whether an update ends as its failure action says. What does not: restarts and real containers
(slots.py), a single world at rest (tasks.py).

An update is judged by the first task that each slot got by it. It failed if it ended by itself before it had
run for the monitor time; that its machine lost its power, or its node was given up, is no failure.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Service, Task, UpdateStatus
from swarmpy.model.specs import UpdateConfig
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.sim.checkers.base import CheckFailure
from swarmpy.sim.checkers.tasks import is_eligible
from swarmpy.sim.fakes.containers import Container
from swarmpy.state.snapshot import ClusterState

SlotKey = tuple[str, int | str]
"""Service and slot, or service and node."""
PAUSED_STATES = ("paused", "rollback_paused")
ACTIVE_STATES = ("updating", "rollback_started")
MANUAL_ROLLBACK_MESSAGE = "manually requested rollback"
NO_PREVIOUS_SPEC_MESSAGE = "there is no previous spec"
FAILED_TASK_PREFIX = "failure or early termination of task "


@dataclass(slots=True)
class ServiceHistory:
    """What is known of a service beside the store."""

    previous: tuple[str, int] | None = None
    """The spec and its version that a rollback has to bring back."""
    created_tasks: set[str] = field(default_factory=set)
    """Its tasks that were made since its present version came."""


class UpdateChecker:
    """See the file's charter. `tasks`: every task that ever was, as it was last."""

    def __init__(self, tasks: Mapping[str, Task]) -> None:
        self._tasks = tasks
        self._histories: dict[str, ServiceHistory] = {}
        self.update_tasks: set[str] = set()
        """Tasks with which an update began on their slot, and what replaced those."""
        self.lost_tasks: set[str] = set()
        """Tasks whose container ended with its machine."""
        self.state_counts: dict[str, int] = {}
        """How often updates came to each of their states: tells the tests what is played."""

    def on_container_lost(self, container: Container) -> None:
        """A container ended with its machine. One that was found to be ill was to end anyway."""
        if container.health != "unhealthy":
            self.lost_tasks.add(container.labels.get(TASK_LABEL, ""))

    def check_transition(
        self, old: ClusterState, new: ClusterState, new_tasks: Iterable[Task]
    ) -> Iterator[CheckFailure]:
        """A batch changed the world, and made these tasks."""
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
        """A service is new, or not what it was."""
        history = self._histories.setdefault(new.id, ServiceHistory())
        if old is None:
            return
        if new.spec_version != old.spec_version:
            history.created_tasks = set()
        previous, current = old.update, new.update
        if current is not None and (previous is None or previous.state != current.state):
            self.state_counts[current.state] = self.state_counts.get(current.state, 0) + 1
        rollback_started = current is not None and current.state == "rollback_started" and current != previous
        if rollback_started and current is not None:
            yield from self._check_rollback(history, old, new, current)
        elif new.spec != old.spec:
            # Who scales while an update goes on, or is paused, can still take it back.
            if (
                new.spec_version != old.spec_version
                or previous is None
                or previous.state not in ("updating", "paused")
            ):
                history.previous = old.spec, old.spec_version
        elif current is not None and current != previous:
            yield from self._check_state_change(new, previous, current)
        elif previous is not None and current is None:
            yield "update-state", f"the update of {new.name} is forgotten, though nobody changed the service"

    def _check_rollback(
        self, history: ServiceHistory, old: Service, new: Service, status: UpdateStatus
    ) -> Iterator[CheckFailure]:
        """A rollback brings back exactly what was there before."""
        if (new.spec, new.spec_version) != history.previous:
            yield "rollback-restores", f"a rollback of {new.name} brings back another spec than it had before"
        if status.message == MANUAL_ROLLBACK_MESSAGE:
            history.previous = old.spec, old.spec_version
            return
        history.previous = None  # two specs that fail are not exchanged for ever
        if (
            _active_config(old).failure_action != "rollback"
            or old.update is None
            or old.update.state != "updating"
        ):
            yield "failure-action", f"the update of {new.name} is rolled back, which nobody asked for"
        yield from self._check_failed_task(new, status)

    def _check_state_change(
        self, service: Service, previous: UpdateStatus | None, current: UpdateStatus
    ) -> Iterator[CheckFailure]:
        """An update of the same spec is in another state."""
        if previous is not None and previous.state in PAUSED_STATES:
            yield "paused-stays", f"the update of {service.name} is {current.state} after a pause, by itself"
        if current.state not in PAUSED_STATES:
            return
        action = _active_config(service).failure_action
        if NO_PREVIOUS_SPEC_MESSAGE in current.message and self._histories[service.id].previous:
            yield "rollback-restores", f"{service.name} had another spec before, but is not rolled back to it"
        if action == "continue" or (action == "rollback" and "cannot be rolled back" not in current.message):
            yield (
                "failure-action",
                f"the update of {service.name} is {current.state}; its failure action is {action}",
            )
        yield from self._check_failed_task(service, current)

    def _check_failed_task(self, service: Service, status: UpdateStatus) -> Iterator[CheckFailure]:
        """An update is given up for a task that failed, and not for one whose machine did."""
        failed_task = self._tasks.get(status.message.partition(FAILED_TASK_PREFIX)[2].partition(";")[0])
        if failed_task is None:
            yield "update-blames", f"{service.name} is {status.state} for no task: {status.message}"
        elif failed_task.id in self.lost_tasks:
            yield (
                "update-blames",
                f"{service.name} is {status.state}, but {failed_task.name} lost its machine",
            )

    # ------------------------------------------------------------ pace

    def _check_progress(
        self, old: ClusterState, new: ClusterState, service: Service
    ) -> Iterator[CheckFailure]:
        """A batch took more slots into an update: not of one that is paused, and no more than are allowed."""
        previous = old.services.get(service.id)
        if (
            previous
            and previous.update
            and previous.update.state in PAUSED_STATES
            and previous.spec == service.spec
        ):
            yield (
                "paused-stays",
                f"the update of {service.name} is {previous.update.state}, and takes another slot",
            )
        allowed, in_flight = _active_config(service).parallelism, self._count_in_flight(old, new, service)
        if 0 < allowed < in_flight:
            yield "update-parallelism", (f"the update of {service.name} has {in_flight} slots under way, "
                                         f"{allowed} are allowed")  # fmt: skip

    def _count_in_flight(self, old: ClusterState, state: ClusterState, service: Service) -> int:
        """Slots with a task of the present version, made in place of another, where no task of this version
        has run or ended yet since it came, be it forgotten since. Who lost its node and found no room
        elsewhere holds up no others."""
        created_tasks = self._histories[service.id].created_tasks
        started = {slot_key(task) for task in state.tasks_of(service.id)
                 if task.id in created_tasks and task.id in self.update_tasks
                 and task.desired <= TaskState.RUNNING and not _is_waiting_for_node(state, task)
                 and not self._is_stranded(old, state, task)}  # fmt: skip
        done = {slot_key(self._tasks[key]) for key in created_tasks
                if self._tasks[key].status.state >= TaskState.RUNNING or key not in state.tasks}  # fmt: skip
        return len(started - done)

    def _is_stranded(self, old: ClusterState, new: ClusterState, task: Task) -> bool:
        """Whether the task waited for room because the node of the one before it is lost or drained, be it in
        the same batch."""
        known, before = old.tasks.get(task.id), self._tasks.get(task.replaces)
        if known is None or known.status.state >= TaskState.ASSIGNED or before is None or not before.node_id:
            return False
        nodes = [state.nodes.get(before.node_id) for state in (old, new)]
        return any(
            node is None or node.status.state is NodeState.DOWN or node.view.availability == "drain"
            for node in nodes
        )

    # ------------------------------------------------------------ at rest

    def check_converged(self, state: ClusterState, exempt: Iterable[str]) -> Iterator[CheckFailure]:
        """Every update has ended, and as its failure action says. `excused`: ids of services that cannot have
        all that they want."""
        for service in state.services:
            status = service.update
            if status is None or status.state in PAUSED_STATES or service.id in exempt:
                continue
            if status.state in ACTIVE_STATES and any(is_eligible(service, node) for node in state.nodes):
                yield "update-ends", f"the update of {service.name} is still {status.state}"
            config = _active_config(service)
            if config.failure_action == "continue":
                continue
            failed = [
                task for task in self._first_tasks(service, status) if _failed_within_monitor(task, config)
            ]
            slots = {slot_key(task) for task in self._tasks.values() if task.service_id == service.id}
            if failed and len(failed) / len(slots) > config.max_failure_ratio:
                yield "failure-action", (f"the update of {service.name} is {status.state}, though "
                                         f"{failed[0].name} and {len(failed) - 1} others failed")  # fmt: skip

    def _first_tasks(self, service: Service, status: UpdateStatus) -> list[Task]:
        """The first task that each slot got by the present update, in place of another version's. Whoever
        asks for it again after a pause begins it anew."""
        first_tasks: dict[SlotKey, Task] = {}
        for key in self._histories[service.id].created_tasks:
            task = self._tasks[key]
            previous, known = self._tasks.get(task.replaces), first_tasks.get(slot_key(task))
            updated = previous is not None and previous.spec_version != task.spec_version
            if (
                updated
                and task.created_at >= status.started_at
                and (known is None or task.created_at < known.created_at)
            ):
                first_tasks[slot_key(task)] = task
        return [first_tasks[key] for key in sorted(first_tasks)]


def slot_key(task: Task) -> SlotKey:
    """The slot that the task fills."""
    return task.service_id, task.slot or task.node_id


def _active_config(service: Service) -> UpdateConfig:
    """What applies to the present update. Without any, one slot at a time."""
    rolls_back = service.update is not None and service.update.state.startswith("rollback")
    view = service.view
    return (view.rollback_config if rolls_back else view.update_config) or UpdateConfig(parallelism=1)


def is_start_first(service: Service) -> bool:
    """Whether the present update starts new tasks beside the old ones."""
    return _active_config(service).order == "start-first"


def _failed_within_monitor(task: Task, config: UpdateConfig) -> bool:
    return exited_on_its_own(task) and task.ran_for < config.monitor


def _is_waiting_for_node(state: ClusterState, task: Task) -> bool:
    """Whether the task of a global service waits for its node, which takes nothing new at present, or has no
    Engine."""
    node = state.nodes.get(task.node_id)
    waits = not task.slot and task.status.state < TaskState.ASSIGNED
    return (
        waits and node is not None and (node.view.availability != "active" or bool(node.description.problem))
    )


def _is_update_replacement(old: ClusterState, new: ClusterState, task: Task) -> bool:
    """Whether a new task was made by an update, in place of one that could have gone on."""
    before, current = old.tasks.get(task.replaces), new.tasks.get(task.replaces)
    if before is None or current is None:
        return False  # only what ended goes from the history
    node = new.nodes.get(before.node_id)
    cancelled = current.status.state is TaskState.SHUTDOWN and before.status.state < TaskState.ASSIGNED
    return (before.spec_version != task.spec_version and before.desired == TaskState.RUNNING
            and before.status.state not in TERMINAL
            and (current.status.state not in TERMINAL or cancelled)
            and node is not None and node.status.state is not NodeState.DOWN
            and node.view.availability != "drain")  # fmt: skip


def check_start_first(
    old: ClusterState, new: ClusterState, before: Task, after: Task
) -> Iterator[CheckFailure]:
    """A start-first update stops a task only when another runs in its slot."""
    service, node = new.services.get(after.service_id), new.nodes.get(after.node_id)
    if service is None or node is None or not is_start_first(service):
        return
    stopped = before.desired == TaskState.RUNNING and after.desired == TaskState.SHUTDOWN
    healthy = after.status.state is TaskState.RUNNING and node.status.state is not NodeState.DOWN
    if not stopped or not healthy or node.view.availability == "drain":
        return
    siblings = [
        item for item in new.tasks_of(service.id) if slot_key(item) == slot_key(after) and item is not after
    ]
    if not any(sibling.status.state is TaskState.RUNNING for sibling in siblings):
        yield "start-first", f"task {after.name} is stopped before another runs in its slot"
