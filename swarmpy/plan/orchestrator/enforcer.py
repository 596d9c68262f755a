"""The constraint enforcer: a task leaves a node that no longer fits it (labels, role or size changed).

It is marked here, replaced like all that cannot go on where they are (restart.py), and counts as rejected
once it has stopped (plan/admission/tasks.py): until then it holds its addresses, ports and reservations.
What belongs here: judging tasks that run against their node as it is now. What does not: draining and lost
nodes (plan/orchestrator/restart.py), services whose constraints changed (plan/orchestrator/update.py moves their
tasks at its own pace), global services (plan/orchestrator/modes/global_.py).
"""

from __future__ import annotations

from msgspec.structs import replace

from swarmpy.model.lifecycle import MESSAGE_ENFORCED, Availability, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import template_view
from swarmpy.plan.nodes import availability, is_reachable
from swarmpy.plan.orchestrator.slots import Slot
from swarmpy.plan.scheduler import constraints
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState

ERR_EVICTED = "assigned node no longer meets constraints"
_UNLIMITED = 1 << 62


def enforce_constraints(_now: int, state: ClusterState, service: Service, slot: Slot) -> Plan:
    """Tasks of one slot whose node no longer satisfies the service's constraints have to go."""
    expressions = service.view.task_template.placement.constraints
    changes: list[Change] = []
    for task in slot.live if expressions else ():
        node = state.nodes.get(task.node_id)
        if node is None or not _is_evictable(task) or not _is_enforceable(node):
            continue
        # A task with other constraints is of an older spec: the rolling update takes care of it.
        if task.view.placement.constraints == expressions and not constraints.node_matches(expressions, node):
            changes.append(_evict(task, f"node {node.hostname} no longer meets its constraints"))
    return Plan(tuple(changes)) if changes else EMPTY_PLAN


def enforce_resources(_now: int, state: ClusterState, node: Node) -> Plan:
    """The youngest tasks of one node whose reservations exceed what the node has (it shrank)."""
    if not _is_enforceable(node):
        return Plan()
    if not any(
        map(has_reservations, {task.template for task in (state.task_map_on(node.id) or {}).values()})
    ):
        return Plan()  # the usual case, at little cost: many tasks have few templates
    # A node that says nothing of its size is not judged by it.
    cpus, memory = node.description.nano_cpus or _UNLIMITED, node.description.memory_bytes or _UNLIMITED
    changes: list[Change] = []
    reserving = [
        task for task in state.tasks_on(node.id)
        if has_reservations(task.template) and holds_resources(task.status.state) and not is_evicted(task)
    ]  # fmt: skip
    for task in sorted(reserving, key=lambda item: (item.created_at, item.id)):
        reserved = task.view.resources.reservations
        if reserved.nano_cpus <= cpus and reserved.memory_bytes <= memory:
            cpus, memory = cpus - reserved.nano_cpus, memory - reserved.memory_bytes
        elif _is_evictable(task):
            changes.append(_evict(task, f"node {node.hostname} no longer has what it reserves"))
    return Plan(tuple(changes))


def has_reservations(template: str) -> bool:
    """Whether tasks of the template reserve anything of their node."""
    reserved = template_view(template).resources.reservations
    return bool(reserved.nano_cpus or reserved.memory_bytes)


def _is_enforceable(node: Node) -> bool:
    return is_reachable(node) and availability(node) == Availability.ACTIVE


def is_evicted(task: Task) -> bool:
    """Whether the task has to go, or went, because its node no longer fits it."""
    return task.status.message == MESSAGE_ENFORCED


def _is_evictable(task: Task) -> bool:
    return task.desired <= TaskState.RUNNING and holds_resources(task.status.state) and not is_evicted(task)


def _evict(task: Task, reason: str) -> Put:
    status = replace(task.status, message=MESSAGE_ENFORCED, err=ERR_EVICTED)
    return Put(replace(task, status=status), f"task {task.name} must move: {reason}")
