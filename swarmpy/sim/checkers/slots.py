"""Slot invariants that span a whole run: container overlap, restart limits and restart delays.

At most one container runs per slot (per node, for global services). This is checked whenever a container
starts on any Engine. The exceptions are:

- `overlapping`: a start-first update or move created one task to run alongside the other, or a task that
  writes to no mount was resumed while its replacement was starting.
- `abandoned`: the leader gave up the task while its node was down or removed, so it cannot know whether the
  container still runs. The exemption lasts unless the task is resumed.
- `overdue`: the task took longer to stop than `plan.orchestrator.promotion` waits.
"""

from collections.abc import Iterable, Iterator

from swarmpy.model.labels.compose import restarts_in_place
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.nodes.sickness import is_overdue
from swarmpy.plan.orchestrator import in_place, moves
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.checkers.invariants import check, check_transition
from swarmpy.sim.checkers.updates import (
    UpdateChecker,
    check_start_first,
    is_start_first,
    loses_tasks,
    slot_key,
)
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.runtime.clock import LONGER_THAN_ANY_RUN
from swarmpy.state.cluster_state import ClusterState

STOP_TIMEOUT_NS = 60 * 10**9
"""Minimum time that a replacement waits for its predecessor to stop, excluding drain time."""


class SlotChecker(Checker):
    """Checks slot invariants. `check_transition` must see every new cluster state, in order."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim
        self.tasks: dict[str, Task] = {}
        """The last known version of every task, including deleted ones."""
        self.updates = UpdateChecker(self.tasks)
        self.abandoned: set[str] = set()
        self.overdue: set[str] = set()
        self.overlapping: dict[str, frozenset[str]] = {}
        """Maps a task ID to the tasks that it may run alongside."""
        self.restarts: dict[str, int] = {}
        """Maps a task ID to the number of same-version restarts in its slot that led to it."""
        self.earliest_start: dict[str, int] = {}
        """Maps a restarted task's ID to the earliest cluster time at which it may start."""

    # ------------------------------------------------------------ state transitions

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check the state invariants, restarts, drains and updates for one batch."""
        old = transition.old
        new = transition.new
        for violation in (*check(new), *check_transition(old, new)):
            yield violation.name, violation.reason
        new_tasks: list[Task] = []
        for key, task in new.tasks.rows.items():
            before = old.tasks.get(key)
            if before is task:
                continue
            self.tasks[key] = task
            if task.desired is TaskState.RUNNING:
                self.abandoned.discard(key)
                writes = any(one.type != "tmpfs" and not one.read_only for one in task.view.container.mounts)
                if before is not None and before.is_resumable and not writes:
                    self._allow_overlap(new, task)
            if before is None:
                new_tasks.append(task)
                yield from self._check_new_task(new, task)
                yield from _check_move_parallelism(new, task)
            if task.desired == TaskState.RUNNING and (before is None or before.desired < TaskState.RUNNING):
                yield from self._check_restart_delay(new, task)
                self._allow_overlap_of_move(new, task)
            if before is not None:
                yield from check_start_first(old, new, before, task)
        if old.tasks is not new.tasks:
            deleted = [task for key, task in old.tasks.rows.items() if key not in new.tasks.rows]
            # With a low history limit, a task can be deleted in the same batch as its node.
            self.abandoned.update(
                task.id for task in deleted if task.node_id and task.node_id not in new.nodes
            )
        self._mark_abandoned(new)
        yield from _check_drained_nodes(new)
        yield from self.updates.check_transition(old, new, new_tasks)

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that every update has finished."""
        return self.updates.check_converged(state, exempt)

    def _mark_abandoned(self, state: ClusterState) -> None:
        for node in state.nodes.rows.values():
            if node.status.state is NodeState.DOWN:
                self.abandoned.update(
                    task.id for task in state.tasks_on(node.id) if task.desired > TaskState.RUNNING
                )
        for node_id in state.removed_nodes_with_tasks():
            self.abandoned.update(task.id for task in state.tasks_on(node_id))

    def _check_new_task(self, new: ClusterState, task: Task) -> Iterator[CheckFailure]:
        """Record a new task's allowed overlaps and earliest start, and check its restart count."""
        service = new.services.get(task.service_id)
        before = self.tasks.get(task.replaces)
        if service is None or before is None:
            return
        moved_start_first = moves.is_move(task) and service.update_order == "start-first"
        moved_start_first |= moves.REBALANCE_LABEL in task.labels
        if moved_start_first or (task.desired == TaskState.RUNNING and is_start_first(service)):
            self._allow_overlap(new, task)
        if before.spec_version != task.spec_version or before.desired == TaskState.REMOVE:
            return  # a new version or a refilled slot is not a restart
        crashed = exited_on_its_own(new.tasks.get(before.id) or before)  # node loss does not count
        count = self.restarts[task.id] = self.restarts.get(before.id, 0) + crashed
        policy = before.view.restart_policy
        if 0 < policy.max_attempts < count and (not policy.window or policy.window >= LONGER_THAN_ANY_RUN):
            yield (
                "restart-attempts",
                (f"task {task.name} is restart {count} of its slot; the limit is {policy.max_attempts}"),
            )
        node = new.nodes.get(before.node_id)
        if before.id in new.tasks:
            before = new.tasks[before.id]
        if before.ran_for >= in_place.STABLE_RUN and restarts_in_place(service.view.labels):
            return
        if not loses_tasks(node) and before.status.state in (
            TaskState.FAILED,
            TaskState.COMPLETE,
            TaskState.REJECTED,
        ):
            self.earliest_start[task.id] = before.state_since + policy.delay

    def _allow_overlap_of_move(self, state: ClusterState, task: Task) -> None:
        """Let a moved task overlap its predecessor if the service is start-first.

        A move follows the update order in effect when its task may start, not when it began.
        """
        service = state.services.get(task.service_id)
        if service is not None and moves.is_move(task) and service.update_order == "start-first":
            self._allow_overlap(state, task)

    def _allow_overlap(self, state: ClusterState, task: Task) -> None:
        siblings = (item for item in state.tasks_of(task.service_id) if slot_key(item) == slot_key(task))
        self.overlapping[task.id] = frozenset(sibling.id for sibling in siblings)

    def _check_restart_delay(self, state: ClusterState, task: Task) -> Iterator[CheckFailure]:
        """Check the restart delay of a task that may now run, and mark overdue predecessors."""
        earliest = self.earliest_start.get(task.id, 0)
        if state.at < earliest:
            yield "restart-delay", f"task {task.name} started {(earliest - state.at) / 1e9:.2f} s too early"
        self.overdue.update(
            item.id
            for item in state.tasks_of(task.service_id)
            if item.desired > TaskState.RUNNING and is_overdue(state.at, state.nodes.get(item.node_id))
        )
        late = state.at - max(task.not_before, task.created_at) - STOP_TIMEOUT_NS
        if late >= 0:
            self.overdue.update(
                item.id
                for item in state.tasks_of(task.service_id)
                if slot_key(item) == slot_key(task)
                and item.id != task.id
                and late >= _max_drain_ns(state, item)
            )

    # ------------------------------------------------------------ containers

    def check_container_start(
        self, container: Container, machine: str, running: Iterable[tuple[Container, str]]
    ) -> Iterator[CheckFailure]:
        """Check that no container in `running` belongs to the same slot as the starting `container`."""
        task = self.tasks.get(container.task_id)
        if task is None:
            yield "no-stray", f"container {container.name} started on {machine} but belongs to no task"
            return
        if task.only_pulls:
            yield "no-stray", f"task {task.name} started on {machine}, but should only pull its image"
        for other, other_machine in running:
            other_task = self.tasks.get(other.task_id)
            if other_task is None or slot_key(other_task) != slot_key(task):
                continue
            if other_task.id == task.id:
                yield (
                    "one-container",
                    f"task {task.name} is running twice: on {other_machine} and on {machine}",
                )
            elif not self._may_overlap(task, other_task):
                yield (
                    "one-per-slot",
                    (
                        f"{task.name} started on {machine} while {other_task.name} of the same slot is "
                        f"running on {other_machine}"
                    ),
                )

    def _may_overlap(self, task: Task, other: Task) -> bool:
        return (
            task.id in self.abandoned
            or other.id in self.abandoned
            or other.id in self.overdue
            or other.id in self.overlapping.get(task.id, ())
            or task.id in self.overlapping.get(other.id, ())
        )


def _max_drain_ns(state: ClusterState, task: Task) -> int:
    """Return the longest time that a task may keep running while load balancers drain it."""
    service = state.services.get(task.service_id)
    drain = drain_delay(service.view.labels if service else {})
    return (
        int((ACK_TIMEOUT + drain) * 10**9) if task.networks and task.status.state == TaskState.RUNNING else 0
    )


def _check_move_parallelism(state: ClusterState, task: Task) -> Iterator[CheckFailure]:
    """Check that a new task that begins a move leaves its service within the update parallelism."""
    service = state.services.get(task.service_id)
    if service is None or task.labels.get(moves.STARTED_LABEL) != str(state.at):
        return
    starting = [
        item
        for item in state.tasks_of(service.id)
        if moves.is_move(item)
        and item.desired <= TaskState.RUNNING
        and TaskState.ASSIGNED <= item.status.state < TaskState.RUNNING
        and state.at < moves.deadline(service, item)
        and (item.created_at >= state.at or item.state_since < state.at)  # not stranded until this batch
    ]
    if 0 < (allowed := service.view.update.parallelism) < len(starting):
        yield (
            "move-parallelism",
            f"{len(starting)} tasks of {service.name} are moving; the limit is {allowed}",
        )


def _check_drained_nodes(state: ClusterState) -> Iterator[CheckFailure]:
    """Check that a node's tasks are shut down in the same batch that drains it, except for running replicas.
    Those move in turn, and must be gone when the cluster has converged.
    """
    for node in state.nodes.rows.values():
        if node.view.availability != "drain":
            continue
        for task in state.tasks_on(node.id):
            moves_in_turn = task.slot and not task.job and task.status.state == TaskState.RUNNING
            if task.desired <= TaskState.RUNNING and task.status.state not in TERMINAL and not moves_in_turn:
                yield (
                    "drained-lets-go",
                    f"task {task.name} is not being shut down on drained node {node.hostname}",
                )
