"""The copies of a volume that nodes keep after a slot has gone elsewhere, and what replacing one loses."""

from collections.abc import Collection, Sequence

from swarmpy.model.objects import Volume, VolumeUser
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import is_local, node_name
from swarmpy.state.cluster_state import ClusterState


def is_old_copy(volume: Volume, user: VolumeUser) -> bool:
    """Return whether the slot would find outdated data in the volume: its own, or data that no slot uses."""
    return is_local(volume) and not volume.provisional and (user in volume.left_by or not volume.users)


def is_superseded(state: ClusterState, volume: Volume | None) -> bool:
    """Return whether the volume is the source of a move whose data still exists on a node that is up. No
    other copy may be deleted or replaced unasked.
    """
    if volume is None or not volume.moved_to or volume.left_by or volume.restored_from:
        return False
    for _ in state.volumes_named(volume.name):  # bounds the chain of moves
        volume = state.volume_on(volume.name, volume.moved_to)
        if volume is None or volume.provisional:
            return False
        if not volume.moved_to:
            return is_reachable(state.nodes.get(volume.node_id))
    return False


def is_occupied(state: ClusterState, name: str, node_id: str) -> bool:
    """Return whether the node is known to have a volume of that name which a move must not replace."""
    volume = state.volume_on(name, node_id)
    return volume is not None and not volume.provisional and not is_superseded(state, volume)


def start_elsewhere(state: ClusterState, user: VolumeUser, names: Collection[str], node_id: str) -> str:
    """Describe the start of a slot away from its volumes on a node, naming the old copies that it may get."""
    copies = (item for name in names for item in state.volumes_named(name) if item.node_id != node_id)
    copies = (item for item in copies if not item.moved_to)
    nodes = sorted({node_name(state, item.node_id) for item in copies if is_old_copy(item, user)})
    risk = f", and may resume on the older copy on node {' or '.join(nodes)}" if nodes else ""
    return f"starts on another node without that data{risk}"


def occupied_message(state: ClusterState, names: Sequence[str], node_id: str, *, draining: bool) -> str:
    """Explain a refusal to replace a node's volumes."""
    node = node_name(state, node_id)
    records = [state.volume_on(name, node_id) for name in names]
    found = " and ".join(_describe(state, name, item) for name, item in zip(names, records, strict=True))
    advice = "export it first, then remove it" + (", and drain again" if draining else " or use --overwrite")
    return f"node {node} has {found}: {advice}"


def _describe(state: ClusterState, name: str, record: Volume | None) -> str:
    if record is not None and record.moved_to:
        target = node_name(state, record.moved_to)
        return f"the old copy of volume {name} that a move to {target} left, which may be the last one"
    if record is not None and record.left_by and not record.users:
        users = ", ".join(user.name for user in record.left_by)
        return f"the volume {name} that {users} left behind, whose content exists nowhere else"
    return f"a volume {name} that is not empty"
