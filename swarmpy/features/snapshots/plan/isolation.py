"""Which nodes are given the repository's credentials, and which reach the storage only through the gateway.

A node reports its own version, so a worker must not get the credentials by claiming to be old. The workers
that need them are therefore recorded once, and that list only shrinks.
"""

from __future__ import annotations

from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node, SnapshotSettings
from swarmpy.plan.levels import ISOLATED_SNAPSHOTS, SNAPSHOTS, is_available, node_level
from swarmpy.state.cluster_state import ClusterState


def _is_legacy(node: Node) -> bool:
    return SNAPSHOTS.level <= node_level(node.description) < ISOLATED_SNAPSHOTS.level


def legacy_nodes(state: ClusterState) -> tuple[str, ...]:
    """Return the value that `SnapshotSettings.legacy_nodes` should have. New settings start with none."""
    if (settings := settings_of(state)) is None:
        return ()
    recorded = settings.legacy_nodes
    found = (node.id for node in state.nodes if _is_legacy(node))
    return tuple(sorted(key for key in found if recorded is None or key in recorded))


def is_due(state: ClusterState) -> bool:
    """Return whether the gateway can be put to use, or be required of more nodes."""
    settings = settings_of(state)
    if settings is None or not is_available(state, ISOLATED_SNAPSHOTS):
        return False
    return settings.legacy_nodes != legacy_nodes(state)


def uses_gateway(settings: SnapshotSettings, node: Node) -> bool:
    """Return whether the node stores each volume in a repository of its own, through the gateway."""
    return settings.legacy_nodes is not None and not (node.id in settings.legacy_nodes and _is_legacy(node))


def gets_credentials(settings: SnapshotSettings, node: Node) -> bool:
    """Return whether the node may be sent the credentials. A manager has them anyway."""
    return node.role is Role.MANAGER or not uses_gateway(settings, node)
