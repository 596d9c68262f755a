"""Explain: why the tasks of a service run where they run, or what they wait for and what would help.

Plain data that any encoder takes; the sentences are for users. What belongs here: finding the reasons.
What does not: rendering them (cli, api), the verdicts of nodes (scheduler/explain.py), deciding anything.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from swarmpy.model.lifecycle import NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import liveness, references
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.orchestrator import update
from swarmpy.plan.orchestrator.modes import global_
from swarmpy.plan.orchestrator.modes.registry import is_job_completion, mode_of
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.promotion import start_time, stop_timeout, stopping_tasks
from swarmpy.plan.orchestrator.restart import replacement_reason
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import Slot, new_task, service_slots
from swarmpy.plan.orchestrator.update_index import build_update_index
from swarmpy.plan.scheduler.explain import (
    NodeVerdict,
    cheapest_remedy,
    evaluate_nodes,
    format_bytes,
    format_cpus,
)
from swarmpy.plan.scheduler.filters import build_node_info
from swarmpy.state.snapshot import ClusterState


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
    nodes: tuple[NodeVerdict, ...] = ()
    smallest_change: str = ""
    """What would let a task run that fits nowhere ("" where none waits for a node)."""
    notes: tuple[str, ...] = ()
    """About the service as a whole: its update, slots that stay empty, nodes without a task."""


def explain(state: ClusterState, reference: str) -> Explanation:
    """Explain a service, a task or a node, given by full id, name or a unique prefix of an id.

    Raises NotFound or InvalidArgument (ambiguous).
    """
    found = references.find_any(state, reference)
    if isinstance(found, Service):
        return explain_service(state, found)
    return explain_task(state, found) if isinstance(found, Task) else explain_node(state, found)


# ---- services


def explain_service(state: ClusterState, service: Service) -> Explanation:
    """A service: what each of its wanted tasks waits for, and what holds the service as a whole."""
    slots, mode = service_slots(state, service), mode_of(service)
    reports = tuple(task_report(state, slot, task) for slot in slots for task in _visible_tasks(state, slot))
    pending_task = next(
        (task for slot in slots for task in slot.live if task.status.state < TaskState.ASSIGNED), None
    )
    if pending_task is not None or not mode.per_node:
        sample = pending_task or new_task(state.at, state, service, len(slots) + 1, origin="explain")
        nodes = evaluate_nodes(state, sample)
    else:
        nodes = []
    remedy = cheapest_remedy(nodes) if pending_task is not None else ""
    counts = compute_progress(state, service)
    summary = f"{counts.running} of {counts.desired} tasks run"
    if not mode.rolling:
        summary = f"{counts.completed} of {counts.total} tasks have completed, {counts.running} run"
    if remedy:
        summary += f"; to place the rest: {remedy}"
    elif counts.converged:
        summary += ": all is as it should be"
    return Explanation(
        "service", service.id, service.name, summary, state.at, reports, tuple(nodes), remedy,
        (*_update_notes(state, service, slots), *_slot_notes(state, service, slots), *_port_notes(state, service)),
    )  # fmt: skip


def _visible_tasks(state: ClusterState, slot: Slot) -> list[Task]:
    stopping = [
        task for task in slot.tasks
        if task.desired > TaskState.RUNNING and holds_resources(task.status.state)
    ]  # fmt: skip
    return slot.live + stopping


def _update_notes(state: ClusterState, service: Service, slots: list[Slot]) -> list[str]:
    status = service.update
    if status is None or status.state in (update.COMPLETED, update.ROLLBACK_COMPLETED):
        return []
    if status.state in update.PAUSED_STATES:
        return [f"{status.message or 'the update is paused'}: it goes on with the next service update"]
    config = update.effective_config(service)
    update_progress = build_update_index(state, service, slots).progress_at(state.at, config.delay)
    pace = f"{config.parallelism} at a time" if config.parallelism else "all at once"
    return [
        f"{status.message}: {len(update_progress.dirty)} slots to go, {update_progress.in_flight} being renewed, "
        f"{len(update_progress.delayed)} in the delay of {config.delay / SECOND:g} s ({pace}, {config.order})"
    ]


def _slot_notes(state: ClusterState, service: Service, slots: list[Slot]) -> list[str]:
    notes: list[str] = []
    for slot in slots:
        if slot.live:
            continue
        for last in occupants(slot):
            if is_job_completion(service, last):
                continue
            policy = last.view.restart_policy
            limit = f" {policy.max_attempts} times" if policy.max_attempts else ""
            notes.append(f"{last.name} is {last.status.state.api_name} and is not replaced: "
                         f"its restart policy is {policy.condition}{limit}")  # fmt: skip
    if mode_of(service).per_node:
        for node in state.nodes:
            ineligible = global_.ineligible_reason(service, node)
            if ineligible:
                notes.append(f"no task on node {node.hostname}: it {ineligible}")
    return notes


def _port_notes(state: ClusterState, service: Service) -> list[str]:
    return [
        f"port {port.published_port}/{port.protocol} is published on no node where {owner} of this cluster "
        "use it: publish another one"
        for one, port, owner in published.shadowed_ports(state) if one.id == service.id
    ]  # fmt: skip


# ---- tasks


def explain_task(state: ClusterState, task: Task) -> Explanation:
    """One task."""
    service = state.services.get(task.service_id)
    slots = service_slots(state, service) if service is not None else []
    slot = next((slot for slot in slots if task in slot.tasks), Slot(task.slot, (task,)))
    report_entry = task_report(state, slot, task)
    waits_for_node = task.status.state < TaskState.ASSIGNED and task.desired <= TaskState.RUNNING
    nodes = evaluate_nodes(state, task) if waits_for_node else []
    remedy = cheapest_remedy(nodes) if waits_for_node else ""
    summary = (
        "; ".join(report_entry.waits)
        or f"it is {report_entry.state} on node {report_entry.node}, as it should be"
    )
    if service is None:
        summary = f"its service was removed; {summary}"
    if remedy:
        summary += f"; to place it: {remedy}"
    return Explanation("task", task.id, task.name, summary, state.at, (report_entry,), tuple(nodes), remedy)


def task_report(state: ClusterState, slot: Slot, task: Task) -> TaskReport:
    """A task and what holds it up."""
    node = state.nodes.get(task.node_id)
    waits, until = (
        _shutdown_waits(state, task)
        if task.desired > TaskState.RUNNING
        else _startup_waits(state, slot, task)
    )
    if node is not None and (deadline := liveness.down_deadline(state, node)) is not None:
        waits.append(f"node {node.hostname} does not answer: if that lasts, it is down and the task moves")
        until = until or deadline
    return TaskReport(
        task.id, task.name, task.status.state.api_name, task.desired.api_name,
        node.hostname if node else task.node_id, tuple(waits), until, task.status.err,
    )  # fmt: skip


def _shutdown_waits(cluster_state: ClusterState, task: Task) -> tuple[list[str], int]:
    state, node = task.status.state, cluster_state.nodes.get(task.node_id)
    if not holds_resources(state):
        err = f" ({task.status.err})" if task.status.err else ""
        return [f"it is over: {state.api_name}{err}"], 0
    if node is None or node.status.state == NodeState.DOWN:
        name = node.hostname if node else task.node_id
        return [f"it was last seen {state.api_name} on node {name}, which is {'down' if node else 'gone'}"], 0
    grace = task.view.container.grace_seconds
    return [f"it is stopping on node {node.hostname}; it has {grace:g} s before it is killed"], 0


def _startup_waits(cluster_state: ClusterState, slot: Slot, task: Task) -> tuple[list[str], int]:
    state, node = task.status.state, cluster_state.nodes.get(task.node_id)
    waits: list[str] = []
    until = 0
    broken = replacement_reason(cluster_state, task)
    if broken and state >= TaskState.ASSIGNED:
        return [f"it will be replaced: {broken}"], 0
    if state < TaskState.ASSIGNED:
        waits.append(f"it waits for a node: {task.status.err or 'it was not yet judged'}")
    if task.desired == TaskState.READY:
        until, _ = start_time(cluster_state, slot, task)
        stopping = stopping_tasks(cluster_state, slot, task)
        if task.not_before > cluster_state.at:
            waits.append("it waits for the restart delay")
        if stopping:
            names = ", ".join(item.name for item in stopping)
            waits.append(
                f"it waits for {names} to stop (at most {stop_timeout(cluster_state, stopping) / SECOND:g} s)"
            )
    hostname = node.hostname if node else task.node_id
    service = cluster_state.services.get(task.service_id)
    waits += _agent_waits(task, hostname, service.view.labels if service else {})
    return waits, until


def _agent_waits(task: Task, hostname: str, labels: Mapping[str, str]) -> list[str]:
    state = task.status.state
    container = task.view.container
    if state == TaskState.ASSIGNED:
        return [f"node {hostname} has not taken it yet"]
    if state in (TaskState.ACCEPTED, TaskState.PREPARING):
        return [f"node {hostname} prepares it (pulls image {container.image} where it is missing)"]
    if state == TaskState.READY and task.desired >= TaskState.RUNNING:
        return [f"node {hostname} is about to start it"]
    if state == TaskState.STARTING:
        test = container.healthcheck.test if container.healthcheck else ()
        if test and test[0] != "NONE":
            return [f"it was started on node {hostname} and is not healthy yet"]
        ports, timeout = readiness.awaited_ports(task.endpoint), readiness.wait_timeout(labels)
        if ports and timeout:
            listens = f"it has to listen on {readiness.format_ports(ports)}, or {timeout:g} s to pass"
            return [
                f"node {hostname} starts it: {listens} (an image with a health check must become healthy)"
            ]
        return [f"node {hostname} starts it (an image with a health check must become healthy)"]
    return []


# ---- nodes


def explain_node(cluster_state: ClusterState, node: Node) -> Explanation:
    """A node: whether it takes tasks, and what is left of it."""
    info = build_node_info(node, 0, cluster_state.tasks_on(node.id))
    description = node.description
    status = node.status.message or node.status.state.api_name
    summary = (
        f"it {'takes new tasks' if info.ready else 'takes no new tasks'}: {status}, {node.view.availability}; "
        f"free {format_cpus(max(info.cpus, 0))} of {format_cpus(description.nano_cpus)} CPU and "
        f"{format_bytes(max(info.memory, 0))} of {format_bytes(description.memory_bytes)} memory; {info.active_tasks} tasks"
    )
    tasks = tuple(
        TaskReport(task.id, task.name, task.status.state.api_name, task.desired.api_name, node.hostname,
                   err=task.status.err)
        for task in cluster_state.tasks_on(node.id)
        if holds_resources(task.status.state)
    )  # fmt: skip
    return Explanation("node", node.id, node.hostname, summary, cluster_state.at, tasks)
