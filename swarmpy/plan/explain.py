"""Explain: why the tasks of a service run where they run, or what they wait for and what would help.

Plain data that any encoder takes; the sentences are for users. What belongs here: finding the reasons.
What does not: rendering them (cli, api), the verdicts of nodes (scheduler/explain.py), deciding anything.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from swarmpy.model.lifecycle import NodeState, TaskState, is_held
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import liveness, references
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.orchestrator import update
from swarmpy.plan.orchestrator.modes import global_
from swarmpy.plan.orchestrator.modes.registry import is_completion, mode_of
from swarmpy.plan.orchestrator.progress import progress
from swarmpy.plan.orchestrator.promotion import patience, still_stopping, waiting
from swarmpy.plan.orchestrator.restart import why_broken
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import Slot, new_task, slots_of
from swarmpy.plan.orchestrator.update_index import surveyed
from swarmpy.plan.scheduler.explain import Verdict, cpus, size, smallest_change, verdicts
from swarmpy.plan.scheduler.filters import info_of
from swarmpy.state.snapshot import Snapshot


@dataclass(frozen=True, slots=True)
class TaskReport:
    """A task and what holds it up. `until`: when that ends by itself (cluster time, ns; 0: not by itself)."""

    id: str
    name: str
    state: str
    desired: str
    node: str
    waits: tuple[str, ...] = ()
    until: int = 0
    err: str = ""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The answer. `nodes` are the verdicts on the waiting task, or on one more task where none waits."""

    kind: str
    id: str
    name: str
    summary: str
    at: int
    """The cluster time of the world that was read, ns."""
    tasks: tuple[TaskReport, ...] = ()
    nodes: tuple[Verdict, ...] = ()
    smallest_change: str = ""
    """What would let a task run that fits nowhere ("" where none waits for a node)."""
    notes: tuple[str, ...] = ()
    """About the service as a whole: its update, slots that stay empty, nodes without a task."""


def explain(world: Snapshot, reference: str) -> Explanation:
    """Explain a service, a task or a node, given by full id, name or a unique prefix of an id.

    Raises NotFound or InvalidArgument (ambiguous).
    """
    found = references.anything(world, reference)
    if isinstance(found, Service):
        return of_service(world, found)
    return of_task(world, found) if isinstance(found, Task) else of_node(world, found)


# ---- services


def of_service(world: Snapshot, service: Service) -> Explanation:
    """A service: what each of its wanted tasks waits for, and what holds the service as a whole."""
    slots, mode = slots_of(world, service), mode_of(service)
    reports = tuple(report(world, slot, task) for slot in slots for task in _shown(world, slot))
    open_task = next(
        (task for slot in slots for task in slot.live if task.status.state < TaskState.ASSIGNED), None
    )
    if open_task is not None or not mode.per_node:
        sample = open_task or new_task(world.at, world, service, len(slots) + 1, why="explain")
        nodes = verdicts(world, sample)
    else:
        nodes = []
    help_text = smallest_change(nodes) if open_task is not None else ""
    seen = progress(world, service)
    summary = f"{seen.running} of {seen.desired} tasks run"
    if not mode.rolling:
        summary = f"{seen.completed} of {seen.total} tasks have completed, {seen.running} run"
    if help_text:
        summary += f"; to place the rest: {help_text}"
    elif seen.converged:
        summary += ": all is as it should be"
    return Explanation(
        "service", service.id, service.name, summary, world.at, reports, tuple(nodes), help_text,
        (*_of_update(world, service, slots), *_of_slots(world, service, slots), *_of_ports(world, service)),
    )  # fmt: skip


def _shown(world: Snapshot, slot: Slot) -> list[Task]:
    stopping = [
        task for task in slot.tasks
        if task.desired > TaskState.RUNNING and is_held(task.status.state)
    ]  # fmt: skip
    return slot.live + stopping


def _of_update(world: Snapshot, service: Service, slots: list[Slot]) -> list[str]:
    status = service.update
    if status is None or status.state in (update.COMPLETED, update.ROLLBACK_COMPLETED):
        return []
    if status.state in update.PAUSED:
        return [f"{status.message or 'the update is paused'}: it goes on with the next service update"]
    config = update.config_of(service)
    seen = surveyed(world, service, slots).at(world.at, config.delay)
    pace = f"{config.parallelism} at a time" if config.parallelism else "all at once"
    return [
        f"{status.message}: {len(seen.dirty)} slots to go, {seen.flying} being renewed, "
        f"{len(seen.resting)} in the delay of {config.delay / SECOND:g} s ({pace}, {config.order})"
    ]


def _of_slots(world: Snapshot, service: Service, slots: list[Slot]) -> list[str]:
    notes: list[str] = []
    for slot in slots:
        if slot.live:
            continue
        for last in occupants(slot):
            if is_completion(service, last):
                continue
            policy = last.view.restart_policy
            limit = f" {policy.max_attempts} times" if policy.max_attempts else ""
            notes.append(f"{last.name} is {last.status.state.word} and is not replaced: "
                         f"its restart policy is {policy.condition}{limit}")  # fmt: skip
    if mode_of(service).per_node:
        for node in world.nodes:
            unfit = global_.why_not(service, node)
            if unfit:
                notes.append(f"no task on node {node.hostname}: it {unfit}")
    return notes


def _of_ports(world: Snapshot, service: Service) -> list[str]:
    return [
        f"port {port.published_port}/{port.protocol} is published on no node where {user} of this cluster "
        "use it: publish another one"
        for one, port, user in published.hidden(world) if one.id == service.id
    ]  # fmt: skip


# ---- tasks


def of_task(world: Snapshot, task: Task) -> Explanation:
    """One task."""
    service = world.services.get(task.service_id)
    slots = slots_of(world, service) if service is not None else []
    slot = next((one for one in slots if task in one.tasks), Slot(task.slot, (task,)))
    seen = report(world, slot, task)
    waits_for_node = task.status.state < TaskState.ASSIGNED and task.desired <= TaskState.RUNNING
    nodes = verdicts(world, task) if waits_for_node else []
    help_text = smallest_change(nodes) if waits_for_node else ""
    summary = "; ".join(seen.waits) or f"it is {seen.state} on node {seen.node}, as it should be"
    if service is None:
        summary = f"its service was removed; {summary}"
    if help_text:
        summary += f"; to place it: {help_text}"
    return Explanation("task", task.id, task.name, summary, world.at, (seen,), tuple(nodes), help_text)


def report(world: Snapshot, slot: Slot, task: Task) -> TaskReport:
    """A task and what holds it up."""
    node = world.nodes.get(task.node_id)
    waits, until = _ending(world, task) if task.desired > TaskState.RUNNING else _beginning(world, slot, task)
    if node is not None and (missed := liveness.down_at(world, node)) is not None:
        waits.append(f"node {node.hostname} does not answer: if that lasts, it is down and the task moves")
        until = until or missed
    return TaskReport(
        task.id, task.name, task.status.state.word, task.desired.word,
        node.hostname if node else task.node_id, tuple(waits), until, task.status.err,
    )  # fmt: skip


def _ending(world: Snapshot, task: Task) -> tuple[list[str], int]:
    state, node = task.status.state, world.nodes.get(task.node_id)
    if not is_held(state):
        err = f" ({task.status.err})" if task.status.err else ""
        return [f"it is over: {state.word}{err}"], 0
    if node is None or node.status.state == NodeState.DOWN:
        name = node.hostname if node else task.node_id
        return [f"it was last seen {state.word} on node {name}, which is {'down' if node else 'gone'}"], 0
    grace = task.view.container.grace_seconds
    return [f"it is stopping on node {node.hostname}; it has {grace:g} s before it is killed"], 0


def _beginning(world: Snapshot, slot: Slot, task: Task) -> tuple[list[str], int]:
    state, node = task.status.state, world.nodes.get(task.node_id)
    waits: list[str] = []
    until = 0
    broken = why_broken(world, task)
    if broken and state >= TaskState.ASSIGNED:
        return [f"it will be replaced: {broken}"], 0
    if state < TaskState.ASSIGNED:
        waits.append(f"it waits for a node: {task.status.err or 'it was not yet judged'}")
    if task.desired == TaskState.READY:
        until, _ = waiting(world, slot, task)
        old = still_stopping(world, slot, task)
        if task.not_before > world.at:
            waits.append("it waits for the restart delay")
        if old:
            names = ", ".join(one.name for one in old)
            waits.append(f"it waits for {names} to stop (at most {patience(world, old) / SECOND:g} s)")
    where = node.hostname if node else task.node_id
    service = world.services.get(task.service_id)
    waits += _on_node(task, where, service.view.labels if service else {})
    return waits, until


def _on_node(task: Task, where: str, labels: Mapping[str, str]) -> list[str]:
    state = task.status.state
    container = task.view.container
    if state == TaskState.ASSIGNED:
        return [f"node {where} has not taken it yet"]
    if state in (TaskState.ACCEPTED, TaskState.PREPARING):
        return [f"node {where} prepares it (pulls image {container.image} where it is missing)"]
    if state == TaskState.READY and task.desired >= TaskState.RUNNING:
        return [f"node {where} is about to start it"]
    if state == TaskState.STARTING:
        test = container.healthcheck.test if container.healthcheck else ()
        if test and test[0] != "NONE":
            return [f"it was started on node {where} and is not healthy yet"]
        ports, bound = readiness.awaited(task.endpoint), readiness.bound_of(labels)
        if ports and bound:
            listens = f"it has to listen on {readiness.named(ports)}, or {bound:g} s to pass"
            return [f"node {where} starts it: {listens} (an image with a health check must become healthy)"]
        return [f"node {where} starts it (an image with a health check must become healthy)"]
    return []


# ---- nodes


def of_node(world: Snapshot, node: Node) -> Explanation:
    """A node: whether it takes tasks, and what is left of it."""
    info = info_of(node, 0, world.tasks_on(node.id))
    about = node.description
    state = node.status.message or node.status.state.word
    summary = (
        f"it {'takes new tasks' if info.ready else 'takes no new tasks'}: {state}, {node.view.availability}; "
        f"free {cpus(max(info.cpus, 0))} of {cpus(about.nano_cpus)} CPU and "
        f"{size(max(info.memory, 0))} of {size(about.memory_bytes)} memory; {info.total} tasks"
    )
    tasks = tuple(
        TaskReport(task.id, task.name, task.status.state.word, task.desired.word, node.hostname,
                   err=task.status.err)
        for task in world.tasks_on(node.id)
        if is_held(task.status.state)
    )  # fmt: skip
    return Explanation("node", node.id, node.hostname, summary, world.at, tasks)
