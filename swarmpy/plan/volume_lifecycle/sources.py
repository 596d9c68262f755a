"""Which of a snapshot's volumes a restore reads, and which recorded copy each takes the place of.

A name can appear once for each node: as the volumes of replicas or of a global service, or as old copies.
"""

from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from swarmpy.model.commands import RestoreVolumes
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.objects import BindSource, Volume, VolumeRestore, VolumeSnapshot, VolumeUser
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.volume_lifecycle.moves import next_tasks, volumes_moving_with
from swarmpy.plan.volumes import binds, replicas
from swarmpy.plan.volumes.copies import is_replaceable
from swarmpy.plan.volumes.mounts import mounts_volume, node_name, record_of, tasks_using, user_of
from swarmpy.plan.volumes.restores import is_restoring, restore_of
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def _slots(volume: Volume | SavedVolume | BindSource) -> set[VolumeUser]:
    """Return the users whose data follows them from node to node.

    A global service is left out, because it has different data on each node.
    """
    return {user for user in volume.users if user.slot}


def current(entries: Sequence[SavedVolume]) -> list[SavedVolume]:
    """Return those of the entries for one name that are not old copies of another."""
    used = [entry for entry in entries if entry.users]
    unmoved = [entry for entry in entries if entry.mark is None or not entry.mark.moved_to]
    return [
        entry
        for entry in used or unmoved or entries
        if not any(_slots(entry) & _slots(other) and other.taken_at > entry.taken_at for other in used)
    ]


def entry_for(state: ClusterState, manifest: Manifest, volume: Volume) -> SavedVolume | None:
    """Return the latest data of a recorded volume, which may have been on another node then."""

    def rank(entry: SavedVolume) -> tuple[bool, int]:
        return bool(_slots(entry) & _slots(volume)), entry.taken_at

    sources = {item.node_id for item in state.volumes_named(volume.name) if item.moved_to == volume.node_id}
    related = (
        entry
        for entry in manifest.volumes
        if entry.name == volume.name and (rank(entry)[0] or entry.node_id in {volume.node_id, *sources})
    )
    return max(related, key=rank, default=None)


def caveat(entry: SavedVolume | VolumeSnapshot) -> str:
    """Return what the owner of a restored volume must know about its consistency, or ""."""
    if entry.method != "command":
        return ""
    return f"volume {entry.name} was copied while in use: rely only on what its snapshot command wrote"


def restore_from(entry: SavedVolume, restore_id: str) -> VolumeRestore:
    """Return a restore of the entry that has no target yet."""
    return VolumeRestore(
        id=restore_id,
        snapshot=entry.restic_id,
        taken_at=entry.taken_at,
        labels=entry.labels,
        total=entry.size,
        directory=entry.directory,
        copy=entry.copy,
    )


def choose_entry(
    state: ClusterState, manifest: Manifest, name: str, *, source: str = "", target: str = ""
) -> SavedVolume:
    """Return the snapshot's entry to restore for the volume `name`. Raises ClusterError.

    That is the entry of the node `source` (an ID or a hostname), or else the only current entry. If there are
    several, it is the entry whose node is lost, or else that of the node with the ID `target`.
    """
    entries = [entry for entry in manifest.volumes if entry.name == name]
    if not entries:
        known = listed({entry.name for entry in manifest.volumes}) or "none"
        raise NotFound(
            f"snapshot {manifest.id} has no volume {name} (it has {known}): the volume is excluded, or has "
            "never been stored; see 'swarmpy snapshot ls', or choose another time with --at"
        )
    named = [entry for entry in entries if source in ("", entry.node_id, entry.node_name)]
    moved = (entry for entry in entries if source == node_name(state, holder_id(state, entry)))
    by_age = sorted(current(named or list(moved)), key=lambda entry: entry.taken_at)
    latest = {entry.node_name: entry for entry in by_age}.values()  # a new machine may have an old name
    chosen = [entry for entry in latest if not _was_left(state, entry)] or list(latest)
    own = [entry for entry in chosen if holder_id(state, entry) == target]
    lost = [entry for entry in chosen if not is_reachable(state.nodes.get(holder_id(state, entry)))]
    for candidates in (chosen, [*lost, *own]):
        if len(candidates) == 1:
            return candidates[0]
    names = [entry.node_name for entry in entries]
    nodes = listed(
        entry.node_name if names.count(entry.node_name) == 1 else entry.node_id for entry in entries
    )
    raise InvalidArgument(f"the snapshot has volume {name} from node {nodes}: choose one with --from NODE")


def _was_left(state: ClusterState, entry: SavedVolume) -> bool:
    holder = state.volume_on(entry.name, holder_id(state, entry))
    return holder is not None and bool(holder.left_by) and not holder.users


def holder_id(state: ClusterState, entry: SavedVolume) -> str:
    """Return the ID of the node that has the entry's data now, or that lost it."""
    copies: list[Volume | BindSource] = [*state.volumes_named(entry.name), *state.bind_sources_at(entry.name)]
    if followed := [item for item in copies if _slots(item) & _slots(entry)]:
        return followed[0].node_id
    own = state.volume_on(entry.name, entry.node_id)
    return own.moved_to if own is not None and own.moved_to else entry.node_id


def request(
    state: ClusterState,
    manifest: Manifest,
    entry: SavedVolume,
    restore_id: str,
    *,
    target: str = "",
    new_name: str = "",
    overwrite: bool = False,
    found_on: Collection[str] = (),
) -> RestoreVolumes:
    """Return the command that restores the entry, on the node with the ID `target` if that is given.

    From a lost node, the other volumes of the same tasks come along. `found_on` are the IDs of the nodes
    whose Engines have a volume `new_name`, which need not be on record. Raises ClusterError.
    """
    restore = replace(restore_from(entry, restore_id), overwrite=overwrite)
    node_id = holder_id(state, entry)
    name = new_name or entry.name
    holder = record_of(state, entry.name, node_id)
    is_up = is_reachable(state.nodes.get(node_id))
    if name != entry.name:
        restore = replace(restore, labels={})
    # The entry is untraced if only its name says where the snapshot's one copy belongs, as when the snapshot
    # is from another cluster.
    is_untraced = holder is None and not is_up and sum(one.name == name for one in manifest.volumes) == 1
    goes_by_name = name != entry.name or (is_untraced and overwrite)
    if goes_by_name and (meant := _node_meant(state, name, found_on, source=node_id, target=target)):
        if not overwrite and not is_reachable(state.nodes.get(meant)):
            raise FailedPrecondition(
                f"volume {name} exists on node {node_name(state, meant)}, which is down: use --overwrite to "
                "take its place, or choose another name"
            )
        return _checked(state, RestoreVolumes(node_id=meant, restores={name: restore}, target=target))
    if name != entry.name or holder is None or (is_up and not holder.users):  # it takes no copy's place
        node_id = target or (node_id if is_up else _any_node(state, name))
        return _checked(state, RestoreVolumes(node_id=node_id, restores={name: restore}, target=node_id))
    restores = {name: restore}
    paths = (
        one.path
        for one in binds.pinned_sources(state)
        if one.node_id == node_id and _slots(one) & _slots(holder)
    )
    companions = () if is_up else (*volumes_moving_with(state, name, node_id), *paths)
    for other in companions:
        companion = record_of(state, other, node_id)
        if companion is None or other == name or (companion.left_by and not companion.users):
            continue  # an earlier request may have restored only that volume
        if found := entry_for(state, manifest, companion):
            restores[other] = replace(restore_from(found, restore_id), overwrite=overwrite)
    return _checked(state, RestoreVolumes(node_id=node_id, restores=restores, target=target))


def _node_meant(
    state: ClusterState, name: str, found_on: Collection[str], *, source: str, target: str
) -> str:
    """Return the ID of the node with the existing volume that `name` means, or "" if any node will do.

    The copies in use come first, and old copies never count. Raises InvalidArgument if there are several.
    """
    if (replicated := replicas.active(state, name)) is not None:
        return replicated.node_id
    copies = [item for item in state.volumes_named(name) if not item.provisional]
    nodes = {item.node_id for item in copies if _slots(item)}
    if not nodes:
        old = {item.node_id for item in copies if item.moved_to or item.left_by}
        existing = {*found_on, *(item.node_id for item in copies if item.node_id in state.nodes)}
        nodes = {item.node_id for item in copies if item.users} or existing - old
        if target or not nodes:
            return ""
        if source in nodes:
            return source
    if target in nodes:
        return target
    if len(nodes) > 1:
        names = listed(node_name(state, key) for key in nodes)
        raise InvalidArgument(f"volume {name} exists on several nodes ({names}): choose one with --node")
    return nodes.pop()


def idle_warning(state: ClusterState, restored: Volume) -> str:
    """Return a warning if the tasks that mount the name go on with another copy, or else ""."""
    used = [item.node_name for item in state.volumes_named(restored.name) if _slots(item)]
    if restored.users or not used:
        return ""
    return (
        f"no task uses the restored copy, because they have volume {restored.name} on node {listed(used)}: "
        f"switch with 'swarmpy volume use --node {restored.node_name} {restored.name}'"
    )


def in_place(state: ClusterState, command: RestoreVolumes) -> RestoreVolumes:
    """Return the command with its own node as the target, if that is up. Raises FailedPrecondition.

    Admission refuses such a command if the node has gone down since, instead of treating it as lost.
    """
    if not is_reachable(state.nodes.get(command.node_id)):
        return command
    if command.target not in ("", command.node_id):
        raise FailedPrecondition(
            f"volume {next(iter(command.restores))} is on node {node_name(state, command.node_id)}, which is "
            "up: restore it there and use 'swarmpy volume move', or restore a second copy with --as NAME"
        )
    return replace(command, target=command.node_id)


def with_remainder(state: ClusterState, manifest: Manifest, command: RestoreVolumes) -> list[RestoreVolumes]:
    """Return the command and, if it repeats a restore that failed halfway, one for the volumes still lost.

    They must run in this order: the tasks start once the lost volumes arrive.
    """
    name, restore = next(iter(command.restores.items()))
    volume = state.volume_on(name, command.node_id)
    if volume is None or not volume.restored_by or not is_reachable(state.nodes.get(volume.node_id)):
        return [command]
    for lost in _lost_companions(state, volume):
        entry = entry_for(state, manifest, lost)
        if entry is not None:
            remainder = request(
                state, manifest, entry, restore.id, target=volume.node_id, overwrite=restore.overwrite
            )
            return [command, remainder]
    return [command]


def _lost_companions(state: ClusterState, volume: Volume) -> Iterator[Volume]:
    """Yield the volumes that this one's slots need from a lost node, and that nothing is restoring."""
    for task in next_tasks(state, [volume.name], volume.node_id):
        user = user_of(task)
        for other in state.volumes_of(user):
            is_needed = user in _slots(other) and mounts_volume(state, task, other)
            if is_needed and not is_reachable(state.nodes.get(other.node_id)) and not is_restoring(other):
                yield other


def _any_node(state: ClusterState, name: str) -> str:
    def is_free(node_id: str) -> bool:
        coming = (item for item in state.volumes_named(name) if is_restoring(item))
        is_taken = state.volume_on(name, node_id) and not is_replaceable(state, name, node_id)
        return not is_taken and all(restore_of(item).target != node_id for item in coming)

    nodes = [node.id for node in state.nodes if is_reachable(node) and is_active(node) and is_free(node.id)]
    if not nodes:
        raise FailedPrecondition(f"no active node is without a volume {name}: choose one with --node")
    return min(nodes, key=lambda key: (is_replaceable(state, name, key), len(state.tasks_on(key))))


def _checked(state: ClusterState, command: RestoreVolumes) -> RestoreVolumes:
    """Refuse to stop tasks whose replacements could not start."""
    node = state.nodes.get(command.target or command.node_id)
    if command.target and not is_reachable(node):
        raise FailedPrecondition(
            "the node in --node is down: choose another, or leave the choice to the cluster"
        )
    if node is not None and is_reachable(node) and not is_active(node):
        for task in (item for name in command.restores for item in tasks_using(state, name, node.id)):
            raise FailedPrecondition(
                f"node {node.hostname} accepts no new tasks, so {task.name} could not start again: set the "
                "node to active first"
            )
    return command
