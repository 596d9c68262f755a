"""Completes an upgrade: opens this version's feature gate once every node has the version."""

from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.plan import levels
from swarmpy.plan.cluster import defaults
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

DOWN_WORKER_WAIT = 300 * SECOND
"""How long (ns) an older worker that is down keeps the gate closed. It may only be rebooting."""


def plan(now: int, state: ClusterState) -> Plan:
    """Migrate a cluster from before the previous release, and then open the gate."""
    cluster = state.cluster
    if cluster is None or levels.gate_is_open(state):
        return EMPTY_PLAN
    upgraded = (node for node in state.nodes if node.description.feature_level >= levels.FEATURE_LEVEL)
    if not any(map(_is_manager, upgraded)):
        return EMPTY_PLAN  # the leader's own node has yet to report its version
    if cluster.feature_level < levels.DEFAULTS_LEVEL:
        cluster = replace(defaults.with_built_in_repository(now, defaults.adopt(cluster)), upgraded_at=now)
    if cluster.feature_level < levels.PREVIOUS_LEVEL:
        cluster = replace(cluster, feature_level=levels.PREVIOUS_LEVEL)
    older = levels.older_nodes(state)
    wake_at = None
    if all(node.status.state is NodeState.DOWN and not _is_manager(node) for node in older):
        wake_at = max((node.status.since + DOWN_WORKER_WAIT for node in older), default=now)
        if now >= wake_at:
            opened = replace(cluster, feature_level=levels.FEATURE_LEVEL)
            return Plan((Put(opened, f"the upgrade to {levels.VERSION} is complete"),))
    if cluster is state.cluster:
        return Plan(wake_at=wake_at)
    return Plan((Put(cluster, f"the upgrade to {levels.VERSION} has begun"),), wake_at)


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
    """An older manager could not read the Raft log after the gate has opened, however long it was down."""
    return node.role is Role.MANAGER or node.view.role == "manager" or bool(node.manager_address)
