"""Which nodes keep the confirmed writes to a replicated volume through a power cut.

A new volume gets no copy on a node that is known not to. One that has been in service does if no better node
is eligible, because such a copy still outlives the other node.
"""

import enum

from swarmpy.model.drbd import SAFE_FILE_SYSTEMS
from swarmpy.model.objects import Node, Replica, ReplicatedVolume
from swarmpy.state.cluster_state import ClusterState


class Safety(enum.IntEnum):
    """What is known of the file system that holds a node's copies. Higher is better."""

    UNSAFE = 0
    UNKNOWN = 1
    SAFE = 2


def file_system(node: Node | None) -> str:
    """Return the type of the file system for the node's copies, or "" if it has reported none."""
    if node is None or node.description.replication is None:
        return ""
    return node.description.replication.file_system


def safety(node: Node | None) -> Safety:
    """Judge a node by the file system that it has reported."""
    name = file_system(node)
    if not name:
        return Safety.UNKNOWN
    return Safety.SAFE if name in SAFE_FILE_SYSTEMS else Safety.UNSAFE


def is_unsafe(state: ClusterState, copy: Replica) -> bool:
    """Return whether the copy is known to be on a file system that may lose confirmed writes."""
    return safety(state.nodes.get(copy.node_id)) is Safety.UNSAFE


def refusal(node: Node | None, volume: ReplicatedVolume | None = None) -> str:
    """Return why the node's file system rules out a copy of the volume, or "". None is a new volume."""
    if safety(node) is not Safety.UNSAFE or (volume is not None and volume.has_served):
        return ""
    return (
        f"a copy on {file_system(node)} may lose confirmed writes in a power cut, so its Engine's data "
        "directory must be on ext4 or XFS"
    )
