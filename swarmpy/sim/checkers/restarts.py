"""Invariants of restarts in place, from a model that knows only the tasks and what the Engines have started.

- `no-restart`: no task is started twice. The exception is a restart that only a daemon knew of, if that
  daemon has died. Nothing then distinguishes the exit of that run from the previous exit, so one crash goes
  uncounted.
- `same-container`: a container is started again only for a later task of the same slot and spec, in a service
  that restarts in place. It must be the container of the slot's last run, not counting short trials of a new
  container, and it must get the new task's addresses.
- `in-place`: such a task gets no new container if the last container has exited on the same machine, and
  could start again.
- `stays-put`: after a crash, such a task is placed on the same node, if that node is healthy and has room.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.model.labels.compose import restarts_in_place
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Task
from swarmpy.model.specs import SECOND
from swarmpy.model.specs.task import Reservations
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.lookup.predecessors import RESTART_STEP, is_trial
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.state.cluster_state import ClusterState

MAX_RUNS = 5
"""After this many short runs, a container may be abandoned, and replaced by a new one."""
SHORT_RUN = 60 * SECOND


@dataclass(frozen=True, slots=True)
class _Run:
    container: Container
    machine: SimMachine
    daemon: int
    """The incarnation of the machine's daemon."""
    started_at: int
    is_restart: bool


class RestartChecker(Checker):
    """Checks restarts in place. `tasks` has the last known version of every task, including deleted ones."""

    def __init__(self, tasks: dict[str, Task]) -> None:
        self._tasks = tasks
        self._runs: dict[str, _Run] = {}
        """By task ID."""
        self._last_task: dict[str, str] = {}
        """By container ID, the task for which it last started."""
        self._in_place: set[str] = set()
        """The IDs of the tasks that were created while their service restarted in place."""
        self.restarts = 0

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Note the new tasks, and check where they are placed."""
        new = transition.new
        for key, task in new.tasks.rows.items():
            before = transition.old.tasks.get(key)
            if before is task:
                continue
            service = new.services.get(task.service_id)
            if before is None and service is not None and restarts_in_place(service.view.labels):
                self._in_place.add(key)
            if before is None and key in self._in_place and task.status.state is TaskState.ASSIGNED:
                yield from self._check_placement(new, task)

    def _check_placement(self, state: ClusterState, task: Task) -> Iterator[CheckFailure]:
        old = self._tasks.get(task.replaces)
        run = self._runs.get(task.replaces)
        if old is None or run is None or old.node_id == task.node_id or not _has_same_spec(old, task):
            return
        if old.status.state not in (TaskState.FAILED, TaskState.COMPLETE) or self._may_give_up(old, run):
            return
        node = state.nodes.get(old.node_id)
        if node is None or node.status.state is not NodeState.READY or node.description.problem:
            return
        needs_room = task.view.resources.reservations != Reservations()
        if node.view.availability == "active" and not (needs_room or task.view.container.mounts):
            yield "stays-put", f"task {task.name} left node {node.hostname}, which has its container"

    def check_container_start(self, machine: SimMachine, container: Container) -> Iterator[CheckFailure]:
        """Check a container that has just started."""
        task = self._tasks.get(container.task_id)
        if task is None:
            return
        if (earlier := self._runs.get(task.id)) and not _may_be_forgotten(task, earlier):
            yield "no-restart", f"task {task.name} was started twice"
        if container.incarnation > 1 and earlier is None:
            self.restarts += 1
            if fault := self._fault_of_reuse(task, container):
                yield "same-container", f"{task.name} started in a used container, but {fault}"
        elif container.incarnation == 1 and (old := self._unused_predecessor(task, machine)):
            yield "in-place", f"{task.name} got a new container, although that of {old.name} could start"
        is_restart = container.incarnation > 1
        self._runs[task.id] = _Run(container, machine, machine.incarnation, container.started_at, is_restart)
        self._last_task[container.id] = task.id

    def _fault_of_reuse(self, task: Task, container: Container) -> str:
        old = self._tasks[self._last_task[container.id]]
        if task.id not in self._in_place:
            return "its service does not restart in place"
        if (old.service_id, old.slot_key) != (task.service_id, task.slot_key):
            return f"that belonged to {old.name}"
        if not _has_same_spec(old, task):
            return f"{old.name} had another spec"
        for later in self._predecessors(task):
            if later.id == old.id:
                break
            if later.ran_for and not (is_trial(later) and later.ran_for < SHORT_RUN):
                return f"{later.name} has run in another since"
        owners = {options.get(OPTION_PREFIX + "task", task.id) for options in container.networks.values()}
        return "" if owners <= {task.id} else "it has the addresses of another task"

    def _unused_predecessor(self, task: Task, machine: SimMachine) -> Task | None:
        """Return the task that this one replaces, if its container should have been restarted."""
        old = self._tasks.get(task.replaces)
        run = self._runs.get(task.replaces)
        if old is None or run is None or task.id not in self._in_place or run.machine is not machine:
            return None
        if not _has_same_spec(old, task) or old.generic != task.generic or old.node_id != task.node_id:
            return None
        has_ended = old.status.state > TaskState.RUNNING and old.state_since <= task.created_at
        if not has_ended or old.desired is TaskState.REMOVE or self._may_give_up(old, run):
            return None
        return None if run.container.removed_by_hand else old

    def _may_give_up(self, old: Task, run: _Run) -> bool:
        """Return whether the container may be abandoned, as one that cannot start."""
        if is_trial(old):
            return True
        failures = sum(
            self._runs.get(one.id, run).container is run.container for one in self._predecessors(old)
        )
        return (
            failures + 1 >= MAX_RUNS or old.is_stopped_as_unhealthy or run.container.incarnation >= MAX_RUNS
        )

    def _predecessors(self, task: Task) -> Iterator[Task]:
        while (earlier := self._tasks.get(task.replaces)) is not None:
            task = earlier
            yield task


def _may_be_forgotten(task: Task, run: _Run) -> bool:
    """Return whether an earlier restart of the task may be unknown to the cluster.

    That is so if the daemon died before the leader learned of the restart, since the daemon's journal may
    have been lost too.
    """
    is_reported = task.status.reuse is not None and task.status.reuse.since <= run.started_at
    return run.is_restart and run.daemon != run.machine.incarnation and not is_reported


def _has_same_spec(old: Task, new: Task) -> bool:
    def essence(task: Task) -> object:
        view = task.view
        forced = view.force_update % RESTART_STEP
        return view.container.image, view.container.env, forced, view.networks, view.resources

    return essence(old) == essence(new) and old.endpoint_view.ports == new.endpoint_view.ports
