"""Constraint enforcer: evicts tasks from nodes whose labels, role or resources no longer fit them.

An evicted task is marked here and replaced by `drainer`, or by `restart` if it is not running. It keeps its
addresses, ports and reservations until it has stopped, and then becomes rejected. Changed service constraints
are handled by the rolling update instead, and global services by their mode.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import MESSAGE_ENFORCED, Availability, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import template_view
from swarmpy.plan import constraints, pause
from swarmpy.plan.nodes.status import availability, is_reachable
from swarmpy.plan.orchestrator.slots import Slot
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

ERR_EVICTED = "assigned node no longer meets constraints"
_UNLIMITED = 1 << 62


def enforce_constraints(_now: int, state: ClusterState, service: Service, slot: Slot) -> Plan:
    """Evict the slot's tasks whose node no longer satisfies the service's constraints."""
    expressions = service.view.task_template.placement.constraints
    if not expressions:
        return EMPTY_PLAN
    changes: list[Change] = []
    for task in slot.live:
        node = state.nodes.get(task.node_id)
        if node is None or not _is_evictable(task) or not _is_enforceable(node):
            continue
        # A task with different constraints has an older spec and is left to the rolling update.
        if task.view.placement.constraints == expressions and not constraints.node_matches(expressions, node):
            changes.append(evict(task, f"node {node.hostname} no longer meets the constraints"))
    return Plan(tuple(changes)) if changes else EMPTY_PLAN


def enforce_resources(_now: int, state: ClusterState, node: Node) -> Plan:
    """Evict the newest tasks whose reservations exceed the node's reduced capacity."""
    if not _is_enforceable(node):
        return Plan()
    if not any(
        map(has_reservations, {task.template for task in (state.task_map_on(node.id) or {}).values()})
    ):
        return Plan()  # common case, cheap to check because tasks share few templates
    # Resources that the node does not report are treated as unlimited.
    cpus = node.description.nano_cpus or _UNLIMITED
    memory = node.description.memory_bytes or _UNLIMITED
    changes: list[Change] = []
    reserving = [
        task
        for task in state.tasks_on(node.id)
        if has_reservations(task.template) and holds_resources(task.status.state) and not is_evicted(task)
    ]
    for task in sorted(reserving, key=lambda item: (item.created_at, item.id)):
        reserved = task.view.resources.reservations
        if reserved.nano_cpus <= cpus and reserved.memory_bytes <= memory:
            cpus = cpus - reserved.nano_cpus
            memory = memory - reserved.memory_bytes
        elif _is_evictable(task):
            reason = f"node {node.hostname} no longer has the reserved resources"
            changes += pause.unless_paused(state, task, reason, evict(task, reason))
    return Plan(tuple(changes))


def has_reservations(template: str) -> bool:
    """Return whether the template reserves CPU or memory."""
    reserved = template_view(template).resources.reservations
    return bool(reserved.nano_cpus or reserved.memory_bytes)


def _is_enforceable(node: Node) -> bool:
    return is_reachable(node) and availability(node) == Availability.ACTIVE


def is_evicted(task: Task) -> bool:
    """Return whether the task was marked for eviction by the enforcer."""
    return task.status.message == MESSAGE_ENFORCED


def _is_evictable(task: Task) -> bool:
    return task.desired <= TaskState.RUNNING and holds_resources(task.status.state) and not is_evicted(task)


def evict(task: Task, reason: str, *, error: str = ERR_EVICTED) -> Put:
    """Return the change that marks the task for eviction. `error` is what users see in its status."""
    status = replace(task.status, message=MESSAGE_ENFORCED, err=error)
    return Put(replace(task, status=status), f"task {task.name} evicted: {reason}")
