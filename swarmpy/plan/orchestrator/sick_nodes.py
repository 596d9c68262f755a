"""Tasks on sick nodes: those that have not started go elsewhere, and updates spare those that cannot."""

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan import pause
from swarmpy.plan.nodes import sickness
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.enforcer import evict, is_evicted
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volumes import binds
from swarmpy.plan.volumes.homes import home_node_id
from swarmpy.plan.volumes.mounts import volume_mounts
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState


def evict_unstarted(now: int, state: ClusterState) -> Plan:
    """Evict the tasks that an overdue node has not brought up, if a healthy node has room for them."""
    changes: list[Change] = []
    deadlines = []
    for node in state.nodes.rows.values():
        if not sickness.is_sick(node):
            continue
        if not sickness.is_overdue(now, node):
            deadlines.append(sickness.deadline(node))
            continue
        reason = sickness.describe(node)
        for task in state.tasks_on(node.id):
            if is_unstarted(task) and _may_leave(state, task) and _fits_a_healthy_node(state, task):
                eviction = evict(task, reason, error=f"not started, because {reason}")
                changes += pause.unless_paused(state, task, reason, eviction)
    return Plan(tuple(changes), earliest(deadlines))


def is_unstarted(task: Task) -> bool:
    """Return whether the task is wanted, and waits for its node to bring it up."""
    return task.desired <= TaskState.RUNNING and TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING


def _may_leave(state: ClusterState, task: Task) -> bool:
    """Return whether the task would be replaced, without leaving data behind or running a job twice."""
    if isinstance(task.slot_key, str) or task.one_off or is_evicted(task) or volume_mounts(task.template):
        return False
    if binds.sites(state, state.services.get(task.service_id), task):
        return False
    if task.job and task.status.state is TaskState.STARTING:
        return False
    return task.view.restart_policy.condition != "none" and moves.REBALANCE_LABEL not in task.labels


def _fits_a_healthy_node(state: ClusterState, task: Task) -> bool:
    return bool(capacity.estimate(state, task, 1, state.nodes, lambda _: False).count)


def starts_nothing(node: Node | None) -> bool:
    """Return whether the node is sick, or has lost its session and is not down yet."""
    if node is not None and node.status.state in (NodeState.DISCONNECTED, NodeState.UNKNOWN):
        return True
    return sickness.is_sick(node)


def postpones_update(state: ClusterState, service: Service, old: Task) -> bool:
    """Return whether the node of `old` starts nothing, and no other node could run its successor.

    A container can serve without its Engine or daemon. An update would take it out of service for nothing.
    """
    is_running = old.desired is old.status.state is TaskState.RUNNING
    if not is_running or not starts_nothing(state.nodes.get(old.node_id)):
        return False
    if isinstance(old.slot_key, str):
        return True
    new = new_task(state.at, state, service, old.slot, origin="rollout")
    if home_node_id(state, service, new) == old.node_id and moves.has_data(state, old):
        return True
    return not _fits_a_healthy_node(state, new)
