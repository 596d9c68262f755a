"""Invariants of the world of tasks and nodes: over each step of the store, and at rest.

What belongs here: what must hold of any two successive worlds, of a cluster that had time to settle, and of
real containers. What does not: consensus (raft.py).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from swarmpy.model.lifecycle import DESIRED, TERMINAL, Availability, NodeState, TaskState, is_held, may_follow
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs.task import Reservations
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.allocator import addresses
from swarmpy.plan.orchestrator.restart_policy import may_restart, occupants
from swarmpy.plan.orchestrator.slots import slots_of
from swarmpy.plan.scheduler.constraints import satisfied
from swarmpy.sim.checkers.base import Broken, Checker, Transition
from swarmpy.sim.fakes.environment import Stage
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot

REPORTED = "node reported"
"""In the causes of what nodes say of their tasks."""


class TaskChecker(Checker):
    """Checks task transitions and placement, and that nodes and services converge."""

    def check_step(self, step: Transition) -> Iterator[Broken]:
        """Check each changed task, and which component changed it."""
        yield from check_step(step.old, step.new)
        yield from check_owners(step.old, step.changes)

    def check_at_rest(self, state: Snapshot, excused: frozenset[str]) -> Iterator[Broken]:
        """Check that all nodes are ready and all services run their desired tasks."""
        return check_rest(state, excused)


class ContainerChecker(Checker):
    """Compares the cluster state with the containers on the simulated Engines."""

    def __init__(self, stage: Stage) -> None:
        self._stage = stage

    def check_at_rest(self, state: Snapshot, excused: frozenset[str]) -> Iterator[Broken]:
        """Check that running tasks and running containers correspond one to one."""
        running = [(container.labels[TASK_LABEL], box.name) for box in self._stage.boxes.values()
                   for container in box.dockerd.listed
                   if container.state == "running" and TASK_LABEL in container.labels]  # fmt: skip
        return check_containers(state, running)


def check_step(old: Snapshot, new: Snapshot) -> Iterator[Broken]:
    """What one committed batch may not do."""
    if new.version <= old.version:
        yield "version-grows", f"version {old.version} is followed by {new.version}"
    for key, task in new.tasks.rows.items():
        before = old.tasks.rows.get(key)
        if before is task:
            continue
        if before is not None:
            yield from _changed_task(before, task)
        if before is None or before.status.state < TaskState.ASSIGNED <= task.status.state:
            yield from _assigned_task(new, task)
    names = Counter(service.name.lower() for service in new.services.rows.values())
    for name, count in names.items():
        if count > 1:
            yield "unique-name", f"{count} services are named {name}"


def check_owners(old: Snapshot, changes: Iterable[Change]) -> Iterator[Broken]:
    """A task's state is the leader's until its node has the task, and that node's from then on. Only that the
    node is gone, or may not run it any more, is for the leader to say."""
    for change in changes:
        if not isinstance(change, Put) or not isinstance(change.item, Task):
            continue
        before, after = old.tasks.get(change.item.id), change.item.status.state
        if before is None or after in (before.status.state, TaskState.ORPHANED, TaskState.REJECTED):
            continue
        owned = before.status.state >= TaskState.ASSIGNED
        if owned != (REPORTED in change.cause):
            whose = "its node" if owned else "the leader"
            yield (
                "one-owner",
                f"task {change.item.name} is {after.word}, as {whose} should say: {change.cause}",
            )


def _assigned_task(world: Snapshot, task: Task) -> Iterator[Broken]:
    node = world.nodes.get(task.node_id)
    if node is not None and task.status.state is TaskState.ASSIGNED:
        yield from _placed(task, node)


def _changed_task(before: Task, after: Task) -> Iterator[Broken]:
    label = f"task {after.name}"
    if not may_follow(before.status.state, after.status.state):
        yield "state-forward", f"{label} goes from {before.status.state.word} to {after.status.state.word}"
    if (before.service_id, before.slot) != (after.service_id, after.slot):
        yield "task-fixed", f"{label} changes its service or slot"
    if before.node_id and before.node_id != after.node_id:
        yield "task-fixed", f"{label} moves from node {before.node_id} to {after.node_id}"
    if before.desired in DESIRED and DESIRED.index(after.desired) < DESIRED.index(before.desired):
        yield "desired-forward", f"{label} is wanted {before.desired.word}, then {after.desired.word}"


def _placed(task: Task, node: Node) -> Iterator[Broken]:
    if task.desired > TaskState.RUNNING:
        return
    if node.view.availability != "active":
        yield "not-on-drained", f"task {task.name} is placed on node {node.hostname}, which takes no tasks"
    if not satisfied(task.view.placement.constraints, node):
        yield (
            "constraints-hold",
            f"task {task.name} is placed on node {node.hostname} against its constraints",
        )
    state = node.status.state
    if state in (NodeState.DOWN, NodeState.DISCONNECTED):
        yield "not-on-lost", f"task {task.name} is placed on node {node.hostname}, which is {state.word}"


def check_rest(world: Snapshot, excused: Collection[str] = ()) -> Iterator[Broken]:
    """What a cluster without faults or work left must look like. `excused`: ids of services that cannot
    have all that they want."""
    for node in world.nodes:
        if node.status.state is not NodeState.READY:
            yield "node-ready", f"node {node.hostname} is {node.status.state.word}: {node.status.message}"
        busy = [task.name for task in world.tasks_on(node.id)
                if task.status.state not in TERMINAL and task.status.state >= TaskState.ASSIGNED]  # fmt: skip
        if node.view.availability == Availability.DRAIN.word and busy:
            yield "drained-empty", f"node {node.hostname} is drained but has {busy[0]}"
    for service in world.services:
        if service.id in excused:
            continue
        yield from _service_rest(world, service)
    for key in world.orphan_services():
        left = [task.name for task in world.tasks_of(key) if task.status.state not in TERMINAL]
        if left:
            yield "removed-is-gone", f"task {left[0]} outlives its service"


def _service_rest(world: Snapshot, service: Service) -> Iterator[Broken]:
    if not any(may_hold(service, node) for node in world.nodes):
        return
    tasks = [task for task in world.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    mode = service.view.mode
    running = [task for task in tasks if task.status.state is TaskState.RUNNING]
    if mode.global_ is not None:  # what already runs on a paused node stays there
        paused_nodes = {node.id for node in world.nodes if node.view.availability == "pause"}
        tasks = [task for task in tasks if task.node_id not in paused_nodes]
        running = [task for task in running if task.node_id not in paused_nodes]
        wanted = sum(node.view.availability == "active" for node in world.nodes)
    else:
        replicas = mode.replicated.replicas if mode.replicated is not None else None
        wanted = 1 if replicas is None else replicas
    wanted -= _given_up(world, service)
    if len(running) != wanted or len(tasks) != wanted:
        states = ", ".join(f"{task.name}: {task.status.state.word} {task.status.err}" for task in tasks)
        yield "converges", f"service {service.name} has {len(running)} of {wanted} running ({states})"
    old = [
        task.name for task in running
        if task.spec_version != service.spec_version and not _outlived(world, service, task)
    ]  # fmt: skip
    paused = service.update is not None and service.update.state in ("paused", "rollback_paused")
    if old and not paused:
        yield "converges", f"task {old[0]} still runs an old version of its service"


def _outlived(world: Snapshot, service: Service, task: Task) -> bool:
    """Whether an old task stays because all that was started beside it failed, and may not be tried again."""
    slot = next(one for one in slots_of(world, service) if task in one.tasks)
    return slot.newest.spec_version == service.spec_version and not may_restart(slot, slot.newest)


def may_hold(service: Service, node: Node) -> bool:
    """Whether the node takes tasks of the service, if it has room."""
    asked = service.view.task_template.placement.constraints
    return node.view.availability == "active" and satisfied(asked, node)


def _given_up(world: Snapshot, service: Service) -> int:
    """Slots whose last task ended and may not be replaced any more."""
    return sum(
        not slot.live and bool(occupants(slot))
        for slot in slots_of(world, service)
        if service.view.mode.global_ is None or _takes(world, str(slot.place))
    )


def _takes(world: Snapshot, node_id: str) -> bool:
    node = world.nodes.get(node_id)
    return node is not None and node.view.availability == "active"


def waiting_for_room(world: Snapshot) -> tuple[frozenset[str], list[Broken]]:
    """Ids of services whose tasks wait for a node with what they reserve, and waits though one has it."""
    excused: set[str] = set()
    broken: list[Broken] = []
    for task in world.unplaced():
        service = world.services.get(task.service_id)
        asked = task.view.resources.reservations
        if service is None or task.desired > TaskState.RUNNING or not (asked.nano_cpus or asked.memory_bytes):
            continue
        if task.status.message == addresses.MESSAGE:
            continue  # it has no address yet, and looks for no node before
        nodes = [world.nodes.get(task.node_id)] if task.node_id else list(world.nodes)
        room = [
            node.hostname
            for node in nodes
            if node and may_hold(service, node) and _has_room(world, node, asked)
        ]
        if room:
            broken.append(("room-is-used", f"task {task.name} waits though {room[0]} has what it reserves"))
        else:
            excused.add(service.id)
    return frozenset(excused), broken


def _has_room(world: Snapshot, node: Node, asked: Reservations) -> bool:
    held = [
        task.view.resources.reservations for task in world.tasks_on(node.id) if is_held(task.status.state)
    ]
    return (
        sum(one.nano_cpus for one in held) + asked.nano_cpus <= node.description.nano_cpus
        and sum(one.memory_bytes for one in held) + asked.memory_bytes <= node.description.memory_bytes
    )


def check_containers(world: Snapshot, running: Iterable[tuple[str, str]]) -> Iterator[Broken]:
    """At rest, the containers that really run, (task id, machine), are those of the running tasks."""
    wanted = {task.id: task for task in world.tasks if task.status.state is TaskState.RUNNING}
    seen: Counter[str] = Counter()
    for task_id, machine in running:
        seen[task_id] += 1
        if task_id not in wanted:
            yield "no-stray", f"a container of task {task_id} runs on {machine}, which nobody wants"
    for task_id, task in sorted(wanted.items()):
        if seen[task_id] != 1:
            yield "really-runs", f"task {task.name} is said to run, but {seen[task_id]} containers do"
