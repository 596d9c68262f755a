"""The copies of a volume that nodes keep after a slot has gone elsewhere, and what replacing one loses."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from swarmpy.model.objects import Volume, VolumeUser
from swarmpy.plan.volumes.mounts import is_local, node_name
from swarmpy.state.snapshot import ClusterState


def is_old_copy(volume: Volume, user: VolumeUser) -> bool:
    """Return whether the slot would find outdated data in the volume: its own, or data that no slot uses."""
    return is_local(volume) and not volume.provisional and (user in volume.left_by or not volume.users)


def start_elsewhere(state: ClusterState, user: VolumeUser, names: Collection[str], node_id: str) -> str:
    """Describe the start of a slot away from its volumes on a node, naming the old copies that it may get."""
    copies = (item for name in names for item in state.volumes_named(name) if item.node_id != node_id)
    nodes = sorted({node_name(state, item.node_id) for item in copies if is_old_copy(item, user)})
    risk = f", and may resume on the older copy on node {' or '.join(nodes)}" if nodes else ""
    return f"starts on another node without that data{risk}"


def occupied_message(state: ClusterState, names: Sequence[str], node_id: str, *, draining: bool) -> str:
    """Explain a refusal to replace a node's volumes. Only the source of a move is safe to give up."""
    node, records = node_name(state, node_id), [state.volume_on(name, node_id) for name in names]
    found = " and ".join(_describe(state, name, item) for name, item in zip(names, records, strict=True))
    if not all(item is not None and item.moved_to for item in records):
        advice = "export it first, then remove it" + ("" if draining else " or use --overwrite")
    elif draining:
        advice = f"remove it with `swarmpy volume rm --node {node} {' '.join(names)}`"
    else:
        advice = "use --overwrite to replace it"
    return f"node {node} has {found}: {advice}" + (", then drain again" if draining else "")


def _describe(state: ClusterState, name: str, record: Volume | None) -> str:
    if record is not None and record.moved_to:
        return f"the old copy of volume {name} that a move to {node_name(state, record.moved_to)} left"
    if record is not None and record.left_by and not record.users:
        users = ", ".join(user.name for user in record.left_by)
        return f"the volume {name} that {users} left behind, whose content exists nowhere else"
    return f"a volume {name} that is not empty"
