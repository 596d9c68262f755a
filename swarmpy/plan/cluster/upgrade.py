"""Completes an upgrade: opens this version's feature gate once every node has the version."""

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.plan import levels
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

DOWN_WORKER_WAIT = 300 * SECOND
"""How long (ns) an older worker that is down keeps the gate closed. It may only be rebooting."""


def plan(now: int, state: ClusterState) -> Plan:
    """Open the gate, unless an older node keeps it closed."""
    cluster = state.cluster
    if cluster is None or levels.gate_is_open(state):
        return EMPTY_PLAN
    upgraded = (node for node in state.nodes if node.description.feature_level >= levels.FEATURE_LEVEL)
    if not any(map(_is_manager, upgraded)):
        return EMPTY_PLAN  # the leader's own node has yet to report its version
    older = levels.older_nodes(state)
    if any(node.status.state is not NodeState.DOWN or _is_manager(node) for node in older):
        return EMPTY_PLAN
    wake_at = max((node.status.since + DOWN_WORKER_WAIT for node in older), default=now)
    if now < wake_at:
        return Plan(wake_at=wake_at)
    opened = replace(cluster, feature_level=levels.FEATURE_LEVEL)
    cause = f"the upgrade to {levels.VERSION} is complete"
    # Commit the choices that the migration derived, because the Raft log lacks them.
    converted = (Put(item, cause) for item in state.choices if not item.version)
    return Plan((*converted, Put(opened, cause)))


def waiting_for(now: int, state: ClusterState) -> list[Node]:
    """Return the nodes that keep the gate closed."""
    return [
        node
        for node in levels.older_nodes(state)
        if _is_manager(node)
        or node.status.state is not NodeState.DOWN
        or now < node.status.since + DOWN_WORKER_WAIT
    ]


def _is_manager(node: Node) -> bool:
    """Return whether the node is, or is to become, a manager.

    An older manager keeps the gate closed however long it is down, because it could not read the Raft log
    after the gate has opened.
    """
    return node.role is Role.MANAGER or node.view.role == "manager" or bool(node.manager_address)
