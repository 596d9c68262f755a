"""Where a volume's data was before, and until when an old copy was the current one."""

from msgspec.structs import replace

from swarmpy.model.objects import Volume
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

MAX_EARLIER_NODES = 5


def as_old_copy(state: ClusterState, volume: Volume) -> Volume:
    """Return the record of a copy that has just lost users, dated if it has none left."""
    if volume.users:
        return volume
    node = state.nodes.get(volume.node_id)
    is_down = node is not None and not is_reachable(node)
    return replace(volume, used_until=node.status.since if node and is_down else state.at)


def as_successor(state: ClusterState, volume: Volume, old: Volume) -> Volume:
    """Return the record of a copy that a move or a restore has filled with the data of `old`."""
    if volume.id == old.id:
        return volume
    earlier = (*old.earlier_nodes, old.node_id)[-MAX_EARLIER_NODES:]
    return replace(volume, earlier_nodes=earlier, used_until=0)


def predecessors(state: ClusterState, volume: Volume) -> set[str]:
    """Return the IDs of the other nodes whose copies a move or a restore made this volume succeed.

    The old copies' records tell that too, for as long as they exist.
    """
    copies = state.volumes_named(volume.name)
    found = {volume.node_id, *volume.earlier_nodes}
    for _ in copies:  # bounds the chain
        found.update(item.node_id for item in copies if item.moved_to in found)
        if any(item.restored_by for item in copies if item.node_id in found):
            found.update(item.node_id for item in copies if set(item.left_by) & set(volume.users))
    return found - {volume.node_id}
