"""The old copies of a volume that nodes keep after a slot has moved elsewhere, and what replacing such a copy
would lose.
"""

import re
from collections.abc import Collection, Iterator, Sequence
from datetime import UTC, datetime

from swarmpy.model.objects import Volume, VolumeUser
from swarmpy.model.snapshots import is_path
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import is_local, new_volume, node_name
from swarmpy.plan.volumes.saved import Key, restore_command, volume_entries
from swarmpy.state.cluster_state import ClusterState

_KEPT = re.compile(r"(.+)-old-[0-9]{8}-[0-9]{6}")
"""An old copy that no snapshot has is kept as the volume NAME-old-TIME."""


def is_old_copy(volume: Volume, user: VolumeUser) -> bool:
    """Return whether the slot would find outdated data in the volume: its own, or data that no slot uses."""
    return is_local(volume) and not volume.provisional and (user in volume.left_by or not volume.users)


def is_left(volume: Volume) -> bool:
    """Return whether all of the volume's users have gone on to another copy."""
    return not volume.users and bool(volume.moved_to or volume.left_by)


def is_replaceable(state: ClusterState, name: str, node_id: str) -> bool:
    """Return whether the node has an old copy of a volume or bind source, which blocks no operation.

    A bind source's record does not list former users. The snapshots are consulted instead, because they list
    only sources that tasks wrote to.
    """
    if is_path(name):
        return (name, node_id) in volume_entries(state) and not new_volume(state, name, node_id).users
    volume = state.volume_on(name, node_id)
    return volume is not None and is_local(volume) and is_left(volume) and not volume.restored_from


def is_superseded(state: ClusterState, volume: Volume | None) -> bool:
    """Return whether the volume is the source of a move whose data still exists on a node that is up. Any
    other copy may have unique writes.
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
    """Return whether the node is known to have a volume of that name which may have unique writes."""
    volume = state.volume_on(name, node_id)
    return volume is not None and not volume.provisional and not is_superseded(state, volume)


def start_elsewhere(state: ClusterState, user: VolumeUser, names: Collection[str], node_id: str) -> str:
    """Describe the start of a slot away from its volumes on a node, naming the old copies that it may get."""
    copies = (item for name in names for item in state.volumes_named(name) if item.node_id != node_id)
    copies = (item for item in copies if not item.moved_to)
    nodes = sorted({node_name(state, item.node_id) for item in copies if is_old_copy(item, user)})
    risk = f", and may resume on the older copy on node {' or '.join(nodes)}" if nodes else ""
    return f"starts on another node without that data{risk}"


def occupied_message(node: str, names: Sequence[str], *, draining: bool) -> str:
    """Return the error message for a refusal to replace volumes that are not old copies."""
    found = " and ".join(f"a volume {name} that is not empty" for name in names)
    advice = "export it first, then remove it" + ("" if draining else " or use --overwrite")
    return f"node {node} has {found}: {advice}"


def kept_name(name: str, at: int) -> str:
    """Return the name under which an old copy is kept from the time `at` (ns)."""
    return f"{name}-old-{datetime.fromtimestamp(at // SECOND, UTC):%Y%m%d-%H%M%S}"


def renamed(state: ClusterState) -> Iterator[tuple[str, Volume]]:
    """Yield (former name, volume) for each unused old copy that is kept under another name."""
    for volume in state.volumes:
        if not volume.users and (found := _KEPT.fullmatch(volume.name)):
            yield found[1], volume


def removal_command(name: str, node: str) -> str:
    """Return the command that removes a renamed old copy."""
    return f"swarmpy volume rm --force --node {node} {name}"


def stored_note(state: ClusterState, key: Key, snapshot_id: str) -> str:
    """Say how to read an old copy that is in a snapshot."""
    name = key[0].strip("/").replace("/", ".")
    command = restore_command(state, key, snapshot_id, "--as", f"{name}-old", overwrite=False)
    return f"To read the old copy that node {node_name(state, key[1])} had: {command}"


def renamed_note(name: str, node: str, new_name: str) -> str:
    """Say where an old copy is that no snapshot has."""
    command = removal_command(new_name, node)
    return f"The old copy of {name} on node {node} is now the volume {new_name} until you run: {command}"
