"""Cleanup of standalone containers whose node can no longer report that they detached."""

from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.liveness import ORPHAN_TIMEOUT
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Delete
from swarmpy.state.cluster_state import ClusterState


def plan(now: int, state: ClusterState) -> Plan:
    """Delete the attachments of containers on nodes that were removed or have been down for ORPHAN_TIMEOUT. A
    node that returns reattaches the containers that still exist.
    """
    changes: list[Change] = []
    wake_times: list[int] = []
    for standalone in state.standalone_containers:
        node = state.nodes.get(standalone.node_id)
        if node is None:
            changes.append(Delete("guest", standalone.id, "node was removed from the cluster"))
        elif node.status.state is NodeState.DOWN:
            expires_at = node.status.since + ORPHAN_TIMEOUT
            if now >= expires_at:
                changes.append(Delete("guest", standalone.id, f"node {node.hostname} was down for 24 hours"))
            else:
                wake_times.append(expires_at)
    return Plan(tuple(changes), earliest(wake_times))
