"""Guests: containers that are no tasks and have places in attachable networks.

Their nodes tell when they come and go (plan/admission/standalone.py). What belongs here: those whose node cannot
tell any more. What does not: addresses (addresses.py), what the node itself finds (plan/agent/network/attachments.py).
"""

from __future__ import annotations

from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.liveness import ORPHAN_TIMEOUT
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Delete
from swarmpy.state.snapshot import ClusterState


def plan(now: int, state: ClusterState) -> Plan:
    """Guests of removed and of long lost nodes give up their places. A node that was lost and comes back asks
    for those of its containers that still are there."""
    changes: list[Change] = []
    wake_times: list[int] = []
    for standalone in state.standalone_containers:
        node = state.nodes.get(standalone.node_id)
        if node is None:
            changes.append(Delete("guest", standalone.id, "its node was removed from the cluster"))
        elif node.status.state is NodeState.DOWN:
            expires_at = node.status.since + ORPHAN_TIMEOUT
            if now >= expires_at:
                changes.append(Delete("guest", standalone.id, f"node {node.hostname} was down for 24 hours"))
            else:
                wake_times.append(expires_at)
    return Plan(tuple(changes), earliest(wake_times))
