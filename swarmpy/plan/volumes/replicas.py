"""What placement and the volume operations must know of replicated volumes.

To them, such a volume is a local one on the node of its primary copy, and its `Volume` record is there. The
protocol that chooses the primary is in features/replication.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.replication import declared_sizes
from swarmpy.model.objects import Node, Replica, ReplicatedVolume, Service, Task
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.lineage import as_successor
from swarmpy.plan.volumes.mounts import new_volume, node_name, task_volumes, volume_mounts
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def active(state: ClusterState, name: str) -> ReplicatedVolume | None:
    """Return the replicated volume `name` if its copies hold the data, and not a plain volume."""
    volume = state.replicated_named(name)
    return volume if volume is not None and volume.is_active else None


def mounted_by(state: ClusterState, task: Task) -> list[ReplicatedVolume]:
    """Return the active replicated volumes that the task mounts, sorted by name."""
    if not state.replicated_volumes.rows or not volume_mounts(task.template):
        return []
    found = (active(state, name) for name in sorted(task_volumes(state, task, task.node_id)))
    return [volume for volume in found if volume is not None]


def served_beside(state: ClusterState, task: Task) -> list[ReplicatedVolume]:
    """Return the task's replicated volumes whose primary is on its node. Their switchover will stop it."""
    return [volume for volume in mounted_by(state, task) if volume.node_id == task.node_id]


def copy_nodes(state: ClusterState, name: str) -> list[str]:
    """Return the IDs of the nodes with a copy of the volume, or none if it is not replicated."""
    volume = active(state, name)
    return [copy.node_id for copy in volume.copies] if volume is not None else []


def is_served_elsewhere(state: ClusterState, name: str, node_id: str) -> bool:
    """Return whether the volume is replicated, and has its primary copy on another node."""
    volume = active(state, name)
    return volume is not None and volume.node_id != node_id


def requested_names(state: ClusterState, service: Service | None, task: Task) -> list[str]:
    """Return the task's volumes that are to be replicated, but are not yet."""
    declared = declared_sizes(service.view.labels) if service else {}
    if not declared and not state.replicated_volumes.rows:
        return []
    names = sorted(task_volumes(state, task, task.node_id))
    return [
        name
        for name in names
        if (name in declared or state.replicated_named(name)) and not active(state, name)
    ]


def retired_copies(state: ClusterState, name: str) -> list[tuple[ReplicatedVolume, Replica]]:
    """Return the copies of that name that were left behind, each with the object that lists it."""
    retired = (item for item in state.replicated_volumes if item.name == name and item.phase == "retired")
    return [(item, copy) for item in retired for copy in item.copies]


def is_dormant(state: ClusterState, name: str, node_id: str) -> bool:
    """Return whether the node's Engine volume can only stand for a copy that is not the primary."""
    if (volume := active(state, name)) is not None:
        return node_id != volume.node_id and state.volume_on(name, node_id) is None
    is_left = any(copy.node_id == node_id for _, copy in retired_copies(state, name))
    if not is_left:
        return False
    record = state.volume_on(name, node_id)
    return record is None or not (record.users or record.unclaimed)


def recorded_node(state: ClusterState, volume: ReplicatedVolume) -> str:
    """Return the ID of the node whose record has the users. After a restore, it may not be the primary's."""
    used = [item.node_id for item in state.volumes_named(volume.name) if item.users or item.unclaimed]
    return used[0] if used and volume.node_id not in used else volume.node_id


def lacks_support(node: Node) -> str:
    """Return why the node can hold no copy at all, or ""."""
    support = node.description.replication
    return support.problem if support is not None else "its swarmpy has no replicated volumes, so upgrade it"


def lacks_room(node: Node, size: int) -> str:
    """Return why the node cannot reserve `size` more bytes, or ""."""
    support = node.description.replication
    if support is None or support.room is None or size <= support.room:
        return ""
    return f"it has no room for {size >> 20:,} MiB, only for about {support.room >> 20:,}, so free some space"


def check_growth(state: ClusterState, volume: ReplicatedVolume, size: int) -> None:
    """Raise FailedPrecondition if the node of a copy has no room for the new size."""
    for copy in volume.copies:
        node = state.nodes.get(copy.node_id)
        if node is not None and copy.reserved and (reason := lacks_room(node, size - copy.reserved)):
            raise FailedPrecondition(f"volume {volume.name} cannot grow on node {node.hostname}: {reason}")


def successor(state: ClusterState, volume: ReplicatedVolume) -> Replica | None:
    """Return the secondary if it could be promoted: it is known to be current, and its node is up."""
    other = volume.secondary
    if other is None or not other.current or other.state == "unverified" or volume.unconfirmed:
        return None
    return other if is_reachable(state.nodes.get(other.node_id)) else None


def switchover_target(state: ClusterState, name: str) -> Node | None:
    """Return the node that could serve the volume at once instead of its primary, if it is replicated."""
    volume = active(state, name)
    if volume is None or (other := successor(state, volume)) is None:
        return None
    return state.nodes[other.node_id]


def as_stale(now: int, replica: Replica) -> Replica:
    """Return the copy as no longer current."""
    return replace(replica, current=False, current_until=now) if replica.current else replica


def with_primary(now: int, volume: ReplicatedVolume, chosen: Replica) -> ReplicatedVolume:
    """Return the volume with `chosen` as its primary and only current copy."""
    others = (as_stale(now, item) for item in volume.copies if item.id != chosen.id)
    primary = replace(chosen, current=True, current_until=0, away_since=0)
    return replace(volume, copies=(primary, *others), serving=False, step="", since=now, error="")


def move_record(state: ClusterState, name: str, source: str, target: str) -> Iterator[Change]:
    """Yield the changes that give the volume's users to the node of a new primary."""
    blank = new_volume(state, name, target)
    old = state.volume_on(name, source) or replace(blank, unclaimed=True)
    new = replace(
        blank,
        users=old.users,
        unclaimed=not old.users,
        single_writers=old.single_writers,
        unwritten=old.unwritten,
        restored_by=old.restored_by,
        earlier_nodes=old.earlier_nodes,
    )
    cause = f"volume {name} is served by node {new.node_name}"
    yield Put(as_successor(state, new, old), cause)
    if old.id != new.id:
        yield Delete("volume", old.id, cause)


def assume_failovers(now: int, state: ClusterState) -> Iterator[Change]:
    """Yield the outcome of the failovers that are due, for a forecast. It must never be committed."""
    for volume in state.replicated_volumes:
        is_lost = volume.is_active and not is_reachable(state.nodes.get(volume.node_id))
        if is_lost and (chosen := successor(state, volume)) is not None:
            yield Put(with_primary(now, volume, chosen))
            yield from move_record(state, volume.name, volume.node_id, chosen.node_id)


def mark_unconfirmed(state: ClusterState) -> Iterator[Change]:
    """Yield the changes for a restored cluster: a copy that its backup lists as current may be stale now."""
    for volume in state.replicated_volumes:
        if volume.is_live:
            phase = "replicated" if volume.is_active else volume.phase
            yield Put(
                replace(volume, phase=phase, step="", unconfirmed=True, serving=False, grant="", forced=False)
            )


def retire(volume: ReplicatedVolume) -> Put:
    """Return the change that takes a volume's copies out of use. They stay until a user removes them."""
    retired = replace(
        volume, phase="retired", step="", serving=False, unconfirmed=False, epoch=volume.epoch + 1
    )
    return Put(retired, f"the copies of volume {volume.name} are left behind")


def replace_data(state: ClusterState, name: str, node_id: str) -> list[Change]:
    """Return the changes for an import or a restore that has filled the volume `name` on a node.

    On the primary, the files went to both copies. Elsewhere they are a plain volume to convert.
    """
    volume = active(state, name)
    if volume is None or volume.node_id == node_id:
        return []
    again = ReplicatedVolume(
        id=ids.derive_id(volume.id, state.version),
        name=name,
        size=volume.size,
        capacity=volume.capacity or volume.size,
        declared=volume.declared,
        labels=volume.labels,
    )
    return [retire(volume), Put(again, f"volume {name} is replicated again")]


def import_obstacle(state: ClusterState, name: str, node_id: str) -> str:
    """Return why a replicated volume keeps an import or a restore off the node, or ""."""
    volume = active(state, name)
    if volume is not None and is_reachable(state.nodes.get(volume.node_id)) and volume.serving:
        primary = volume.copies[0].node_name
        return "" if node_id == volume.node_id else f"it is replicated, and node {primary} serves it"
    if volume is not None and (other := successor(state, volume)) is not None:
        return f"it is replicated, and its current copy on node {other.node_name} is taking over"
    copies = [*(volume.copies if volume else ()), *(copy for _, copy in retired_copies(state, name))]
    if any(copy.node_id == node_id for copy in copies):
        return "the node has a copy of it that is out of service, which 'swarmpy volume rm --force' deletes"
    return ""


def check_import(state: ClusterState, name: str, node_id: str) -> None:
    """Raise FailedPrecondition if there is an `import_obstacle`."""
    if obstacle := import_obstacle(state, name, node_id):
        raise FailedPrecondition(
            f"volume {name} cannot be replaced on node {node_name(state, node_id)}: {obstacle}; see "
            "'swarmpy volume ls', or use another name"
        )
