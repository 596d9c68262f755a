"""Marks unresponsive nodes down, and orphans the tasks of nodes that stay down or were removed."""

import msgspec

from swarmpy.model.lifecycle import MESSAGE_DOWN, NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.liveness import (
    FLAPPING_WINDOW,
    ORPHAN_TIMEOUT,
    SERVING_GRACE,
    down_deadline,
    with_liveness,
)
from swarmpy.plan.nodes.status import is_rebooting, lacks_only_daemon
from swarmpy.plan.orchestrator.slots import with_state
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.plan.volumes.writers import is_cut_off
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_ORPHANED = "task orphaned"


def check_node(now: int, state: ClusterState, node: Node) -> Plan:
    """Mark the node down when its timeout expires. After ORPHAN_TIMEOUT, orphan its tasks and free its
    ingress addresses; in older clusters, that network has only 253 for all nodes and tasks.
    """
    deadline = down_deadline(state, node)
    if deadline is not None:
        if now < deadline:
            return Plan(wake_at=deadline)
        orphan_at = now + ORPHAN_TIMEOUT if node.ingress or state.has_tasks_on(node.id) else None
        return Plan((_mark_down(now, node, deadline - node.status.since),), orphan_at)
    if node.status.state != NodeState.DOWN or not (node.ingress or state.has_tasks_on(node.id)):
        return EMPTY_PLAN
    deadline = node.status.since + ORPHAN_TIMEOUT
    active = [task for task in state.tasks_on(node.id) if holds_resources(task.status.state)]
    if now < deadline:
        return Plan(wake_at=deadline) if node.ingress or active else EMPTY_PLAN
    if lacks_only_daemon(node) and any(task.is_resumable for task in active):
        return EMPTY_PLAN  # they still serve, and need their addresses
    active = [task for task in active if not is_cut_off(state, task)]  # their successors go on waiting
    reason = f"node {node.hostname} was down for 24 hours"
    freed = [Put(msgspec.structs.replace(node, ingress=()), reason)] if node.ingress else []
    return Plan((*freed, *(_orphan(now, task, reason) for task in active)))


def expire_findings(now: int, _state: ClusterState, node: Node) -> Plan:
    """End the traffic to a down node whose host answers no probes, and forget losses that have not
    recurred.
    """
    liveness = node.liveness
    deadlines: list[int] = []
    if liveness.may_serve and not liveness.host_answers:
        deadlines.append(max(node.status.since, liveness.host_since) + SERVING_GRACE)
        if now >= deadlines[-1]:
            liveness = msgspec.structs.replace(liveness, may_serve=False)
    if liveness.losses:
        deadlines.append(liveness.lost_at + FLAPPING_WINDOW)
        if now >= deadlines[-1]:
            liveness = msgspec.structs.replace(liveness, losses=0, lost_at=0)
    wake_at = earliest(deadline for deadline in deadlines if deadline > now)
    if liveness is node.liveness:
        return Plan(wake_at=wake_at)
    return Plan(
        (Put(with_liveness(node, liveness), f"the loss of node {node.hostname} is no longer recent"),),
        wake_at,
    )


def orphan_removed_node_tasks(now: int, state: ClusterState, node_id: str) -> Plan:
    """Orphan the tasks of a removed node."""
    return Plan(
        tuple(
            _orphan(now, task, "its node was removed from the cluster")
            for task in state.tasks_on(node_id)
            if task.status.state <= TaskState.RUNNING
        )
    )


def _mark_down(now: int, node: Node, timeout: int) -> Put:
    status = msgspec.structs.replace(node.status, state=NodeState.DOWN, message=MESSAGE_DOWN, since=now)
    previous = "suspect" if node.status.state == NodeState.DISCONNECTED else "unknown"
    liveness = msgspec.structs.replace(node.liveness, may_serve=True)
    was_expected = node.status.grace_until >= node.status.since + timeout or is_rebooting(node)
    has_connected = bool(node.description.os)  # a node that never connected is slow to join, not lost
    if has_connected and not was_expected:
        liveness = msgspec.structs.replace(liveness, losses=liveness.losses + 1, lost_at=now)
    return Put(
        msgspec.structs.replace(with_liveness(node, liveness), status=status),
        f"node {node.hostname} marked down: it was {previous} for {timeout / SECOND:g} s",
    )


def _orphan(now: int, task: Task, reason: str) -> Put:
    state = TaskState.ORPHANED if task.status.state >= TaskState.ASSIGNED else TaskState.SHUTDOWN
    return Put(with_state(task, now, state, MESSAGE_ORPHANED), f"task {task.name} orphaned: {reason}")
