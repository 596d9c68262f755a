"""Invariants of slots over the whole run: real containers and restarts.

What belongs here: what one batch alone cannot show: who may run beside whom, how often and how soon a slot is
filled again. What does not: updates (updates.py), single batches (tasks.py, state/invariants/__init__.py).

*At most one container runs per slot* (a node, for global services), checked whenever a container starts on
any Engine. The only exceptions, and what the code calls them:

- *overlapping*: a start-first update made the one task to run beside the other;
- *abandoned*: the leader no longer wanted the task while its node was down or no member, so it could not know
  whether the container still runs; such a task is excused for good, because it is never wanted again;
- *overdue*: the task took longer to stop than plan/orchestrator/promotion waits for one.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.network.draining import PATIENCE, drain_of
from swarmpy.plan.orchestrator.restart_policy import ended_itself
from swarmpy.sim.checkers.base import Broken, Checker, Transition
from swarmpy.sim.checkers.updates import UpdateWatch, overlaps, place_of, taken_out_early
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import Stage
from swarmpy.sim.runtime.clock import LONGER_THAN_ANY_RUN
from swarmpy.state.invariants import check, check_transition
from swarmpy.state.snapshot import Snapshot

OVERDUE = 60 * 10**9
"""Nanoseconds that a replacement waits at least for the task before it, beside those in which that one runs
on to leave traffic."""


class SlotWatch(Checker):
    """See the file's charter. `check_step` is fed every new world, in order."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage
        self.tasks: dict[str, Task] = {}
        """Every task that ever was, as it was last."""
        self.updates = UpdateWatch(self.tasks)
        self.abandoned: set[str] = set()
        self.overdue: set[str] = set()
        self.overlapping: dict[str, frozenset[str]] = {}
        """Task to the tasks beside which it may run."""
        self.restarts: dict[str, int] = {}
        """Task to how many restarts of the same version in its slot led to it."""
        self.earliest: dict[str, int] = {}
        """A restarted task to the cluster time before which it may not start."""

    # ------------------------------------------------------------ worlds

    def check_step(self, step: Transition) -> Iterator[Broken]:
        """A batch changed the world."""
        old, new = step.old, step.new
        for violation in (*check(new), *check_transition(old, new)):
            yield violation.name, violation.why
        fresh: list[Task] = []
        for key, task in new.tasks.rows.items():
            before = old.tasks.get(key)
            if before is task:
                continue
            self.tasks[key] = task
            if before is None:
                fresh.append(task)
                yield from self._made(new, task)
            if task.desired == TaskState.RUNNING and (before is None or before.desired < TaskState.RUNNING):
                yield from self._may_start(new, task)
            if before is not None:
                yield from taken_out_early(old, new, before, task)
        if old.tasks is not new.tasks:
            gone = [task for key, task in old.tasks.rows.items() if key not in new.tasks.rows]
            # In one batch with its node: where few tasks are kept it is never seen on one that is no member.
            self.abandoned.update(task.id for task in gone if task.node_id and task.node_id not in new.nodes)
        self._abandon(new)
        yield from _drained(new)
        yield from self.updates.step(old, new, fresh)

    def check_at_rest(self, state: Snapshot, excused: frozenset[str]) -> Iterator[Broken]:
        """Check that every update has finished."""
        return self.updates.rest(state, excused)

    def _abandon(self, world: Snapshot) -> None:
        for node in world.nodes.rows.values():
            if node.status.state is NodeState.DOWN:
                self.abandoned.update(
                    task.id for task in world.tasks_on(node.id) if task.desired > TaskState.RUNNING
                )
        for node_id in world.lost_nodes():
            self.abandoned.update(task.id for task in world.tasks_on(node_id))

    def _made(self, new: Snapshot, task: Task) -> Iterator[Broken]:
        """A new task: may it overlap, and which restart of its slot is it?"""
        service, before = new.services.get(task.service_id), self.tasks.get(task.replaces)
        if service is None or before is None:
            return
        if task.desired == TaskState.RUNNING and overlaps(service):
            beside = (one for one in new.tasks_of(service.id) if place_of(one) == place_of(task))
            self.overlapping[task.id] = frozenset(one.id for one in beside)
        if before.spec_version != task.spec_version or before.desired == TaskState.REMOVE:
            return  # another version, or the slot was given up and is filled anew: no restart
        crashed = ended_itself(new.tasks.get(before.id) or before)  # who lost its node did not
        count = self.restarts[task.id] = self.restarts.get(before.id, 0) + crashed
        policy = before.view.restart_policy
        if 0 < policy.max_attempts < count and (not policy.window or policy.window >= LONGER_THAN_ANY_RUN):
            yield "restart-attempts", (f"task {task.name} is restart {count} of its slot; "
                                       f"{policy.max_attempts} are allowed")  # fmt: skip
        node = new.nodes.get(before.node_id)
        usable = node is not None and node.status.state is not NodeState.DOWN
        if before.id in new.tasks:
            before = new.tasks[before.id]
        if usable and node is not None and node.view.availability != "drain" and before.status.state in (
            TaskState.FAILED, TaskState.COMPLETE, TaskState.REJECTED,
        ):  # fmt: skip
            self.earliest[task.id] = before.state_since + policy.delay

    def _may_start(self, world: Snapshot, task: Task) -> Iterator[Broken]:
        """A task may run from now on."""
        earliest = self.earliest.get(task.id, 0)
        if world.at < earliest:
            yield "restart-delay", f"task {task.name} starts {(earliest - world.at) / 1e9:.2f} s too early"
        late = world.at - max(task.not_before, task.created_at) - OVERDUE
        if late >= 0:
            self.overdue.update(one.id for one in world.tasks_of(task.service_id)
                                if place_of(one) == place_of(task) and one.id != task.id
                                and late >= _leaving(world, one))  # fmt: skip

    # ------------------------------------------------------------ containers

    def starts(self, container: Container, machine: str,
               running: Iterable[tuple[Container, str]]) -> Iterator[Broken]:  # fmt: skip
        """A container starts on a machine while those others run: none of them may be of its slot."""
        task = self.tasks.get(container.labels.get(TASK_LABEL, ""))
        if task is None:
            yield "no-stray", f"a container starts on {machine} that is of no task: {container.name}"
            return
        for other, where in running:
            beside = self.tasks.get(other.labels.get(TASK_LABEL, ""))
            if beside is None or place_of(beside) != place_of(task):
                continue
            if beside.id == task.id:
                yield "one-container", f"task {task.name} runs twice: on {where} and on {machine}"
            elif not self._excused(task, beside):
                yield "one-per-slot", (f"{task.name} starts on {machine} while {beside.name} of its slot "
                                       f"runs on {where}")  # fmt: skip

    def _excused(self, task: Task, other: Task) -> bool:
        return (task.id in self.abandoned or other.id in self.abandoned or other.id in self.overdue
                or other.id in self.overlapping.get(task.id, ())
                or task.id in self.overlapping.get(other.id, ()))  # fmt: skip


def _leaving(world: Snapshot, task: Task) -> int:
    """Nanoseconds for which a task that is to stop may run on first, while its nodes' balancers are told."""
    service = world.services.get(task.service_id)
    drain = drain_of(service.view.labels if service else {})
    return int((PATIENCE + drain) * 10**9) if task.networks and task.status.state == TaskState.RUNNING else 0


def _drained(world: Snapshot) -> Iterator[Broken]:
    """A drained node keeps nothing: its tasks are to end in the batch that drains it (19)."""
    for node in world.nodes.rows.values():
        if node.view.availability != "drain":
            continue
        for task in world.tasks_on(node.id):
            if task.desired <= TaskState.RUNNING and task.status.state not in TERMINAL:
                yield "drained-lets-go", f"task {task.name} stays wanted on drained node {node.hostname}"
