"""Which volumes a snapshot holds, and which of them it must read at one instant."""

from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence, Set
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names, made_up_names, unnamed_data
from swarmpy.features.snapshots.plan.schedule import is_unasked, stacks_by_data
from swarmpy.model import storage
from swarmpy.model.labels.snapshots import COMMAND_LABEL, is_excluded, matches
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import LeftOut, Snapshot, SnapshotSettings, VolumeSnapshot
from swarmpy.model.snapshots import is_path, is_volume_directory, volume_directory
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.releases.history import service_names
from swarmpy.plan.volume_lifecycle.moves import next_tasks
from swarmpy.plan.volumes import folders, replicas, uses
from swarmpy.plan.volumes.binds import pinned_sources
from swarmpy.plan.volumes.copies import is_replaceable
from swarmpy.plan.volumes.data import classify
from swarmpy.plan.volumes.mounts import is_local, record_of, task_volumes, user_of
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.plan.volumes.saved import MISSING, Key, data_of, taken_over, unstored_scratch, volume_entries
from swarmpy.state.cluster_state import ClusterState

ROLLING_BACK = "a rollback is replacing the data of its stack"
LACKS: dict[LeftOut, str] = {
    "size": "it is over 10 GB: name it in 'swarmpy snapshot configure' with --include, or with --exclude",
    "device": "snapshots read no device: back it up yourself, and name it in 'swarmpy snapshot configure "
    "--exclude'",
}
"""The errors for a service's data that snapshots do not read, and on which its owner has yet to decide."""
NOT_A_VOLUME = "lost+found"
"""The Engine lists this folder as a volume if its directory for volumes is the root of a file system."""

Group = dict[str, tuple[str, ...]]
"""The names of volumes that are read at one instant, by node ID."""


@dataclass(slots=True)
class Selection:
    """What a snapshot does about each volume."""

    volumes: dict[Key, LocalVolume] = field(default_factory=dict)
    """The volumes that the snapshot reads."""
    errors: dict[Key, str] = field(default_factory=dict)
    """The volumes that the snapshot should read but cannot, each with the reason."""
    excluded: set[Key] = field(default_factory=set)
    left_out: dict[Key, LeftOut] = field(default_factory=dict)
    """Why some of `excluded` and of `errors` are never read."""
    sizes: dict[Key, int] = field(default_factory=dict)
    """The bytes of volumes that are not stored, as far as they were measured."""
    postponed: set[Key] = field(default_factory=set)
    """The volumes that wait for the next scheduled snapshot, mostly because their last is recent enough."""
    resting: Mapping[Key, int] = field(default_factory=dict)
    """The volumes that are not due, each with its time from `rests`.

    A snapshot is still complete without the volumes whose time is not 0.
    """
    groups: list[Group] = field(default_factory=list)


def commands(state: ClusterState) -> dict[str, str]:
    """Return the snapshot commands by service ID."""
    labelled = ((service.id, service.view.labels.get(COMMAND_LABEL, "")) for service in state.services)
    return {key: command for key, command in labelled if command.strip()}


def needing_command(state: ClusterState, node_id: str) -> set[str]:
    """Return the node's volumes that a task with a snapshot command writes to, or is about to."""
    services = commands(state)
    tasks = (one for one in state.tasks_on(node_id) if one.service_id in services and not one.job)
    wanted = (task for task in tasks if task.desired <= TaskState.RUNNING and not task.only_pulls)
    return {
        name for task in wanted for name, one in task_volumes(state, task, node_id).items() if one.writable
    }


def bind_paths(state: ClusterState, settings: SnapshotSettings) -> dict[Key, bool]:
    """Return the bind sources to ask the nodes for, each with whether its size decides if it is stored."""
    data = (*data_of(state, {one.name for one in state.services}), *sorted(taken_over(state)))
    keys = (key for key in data if is_path(key[0]))
    return {key: not matches(key[0], (*settings.include, *settings.exclude)) for key in keys}


def bound_folders(
    state: ClusterState, run: Snapshot | None, node_id: str, listing: Sequence[LocalVolume]
) -> dict[str, str]:
    """Return by volume name the host folders of a node's bound volumes that are stored like bind sources."""
    bound = {one.name: storage.bound_path(one.options) for one in listing if one.driver == "local"}
    if (run is None or not run.is_of_replaced_data) and any(bound.values()):
        unrecorded = uses.unrecorded(state, uses.of_services(state, state.services))
        bound = {
            name: path
            for name, path in bound.items()
            if (name, node_id) in unrecorded or folders.is_stored(state.volume_on(name, node_id))
        }
    return {name: path for name, path in bound.items() if path}


def has_size_limit(settings: SnapshotSettings, run: Snapshot, name: str, path: str) -> bool:
    """Return whether a bound volume is stored only if its folder is small enough.

    There is no limit for replaced data, or if a pattern names the volume, or includes its folder.
    """
    patterns = (*settings.include, *settings.exclude)
    return not (run.is_of_replaced_data or matches(name, patterns) or matches(path, settings.include))


def with_folder(volume: LocalVolume, folder: LocalVolume | None) -> LocalVolume:
    """Return a bound volume with what its node has found at its folder."""
    if folder is None:
        return replace(volume, on_disk=True)  # reading it fails, and says why
    labels, options = volume.labels | folder.labels, volume.options | folder.options
    return replace(
        volume, on_disk=folder.on_disk, labels=labels, options=options, size=folder.size, empty=folder.empty
    )


def select(
    state: ClusterState,
    settings: SnapshotSettings,
    listings: Mapping[str, Sequence[LocalVolume] | str],
    run: Snapshot | None = None,
) -> Selection:
    """Decide on every volume, given each node's volumes and bind sources or why it did not list them."""
    selection = Selection()
    entries = volume_entries(state)
    mounted = uses.of_services(state, state.services)
    written = {key for key, found in mounted.items() if any(use.mount.holds_data for use in found)}
    replaced = run.keys if run and run.is_of_replaced_data else ()
    needed = _needed(state).union(replaced)
    wanted = needed.union(uses.unrecorded(state, mounted), taken_over(state))
    for node_id, listing in sorted(listings.items()):
        if isinstance(listing, str):
            known = {key: entry for key, entry in entries.items() if key[1] == node_id}
            expected = [*_expected_on(state, node_id, known), *(key for key in wanted if key[1] == node_id)]
            selection.errors |= dict.fromkeys(expected, listing)
            selection.left_out |= {key: entry.left_out for key, entry in known.items() if entry.left_out}
            selection.excluded.update(key for key, entry in known.items() if entry.method == EXCLUDED)
        else:
            made_up = made_up_names(state, {volume.name for volume in listing})
            bound = bound_folders(state, run, node_id, listing)
            for volume in listing:
                key = volume.name, node_id
                is_old = key in replaced and is_replaceable(state, *key)
                if volume.name not in made_up and (
                    is_old or _holds_data(state, volume, node_id, key in wanted)
                ):
                    _add(selection, key, volume, is_bound=volume.name in bound, is_data=key in written)
    seen = selection.volumes.keys() | selection.errors.keys() | selection.excluded
    selection.errors |= dict.fromkeys(needed - seen, MISSING)
    for record in filter(is_restoring, state.restoring_volumes()):
        selection.errors[record.name, record.node_id] = "it is being restored"
    _leave_out(selection, state, settings, mounted, is_replaced=bool(run and run.is_of_replaced_data))
    skipped = selection.excluded | selection.errors.keys()
    selection.volumes = {key: one for key, one in selection.volumes.items() if key not in skipped}
    if run is not None:
        skip_rollbacks(selection, run, state, state)
    selection.groups = _groups(
        state, selection.volumes, by_replica=run is not None and is_unasked(settings, run)
    )
    return selection


def _leave_out(
    selection: Selection,
    state: ClusterState,
    settings: SnapshotSettings,
    mounted: Mapping[Key, list[uses.Use]],
    *,
    is_replaced: bool,
) -> None:
    """Record in `selection` the mounts that are not read, including those that no node has listed."""
    if is_replaced:
        mounted = {}
    scratch = unstored_scratch(state, mounted)
    unwritten = uses.unwritten(state, mounted)
    written = {key: use.mount for key, own in mounted.items() for use in own if use.mount.is_written}
    reasons: dict[Key, LeftOut] = {}
    for key, mount in written.items():
        if mount.is_path and storage.is_system_path(key[0]):
            reasons[key] = "system"
        elif key[0] in unwritten and (key[0] in scratch or key in selection.errors):
            reasons[key] = "unwritten" if gate_is_open(state) else ""
        elif key[0] in scratch:
            reasons[key] = "scratch" if gate_is_open(state) else ""
        elif mount.kind == "remote" and mount.source:
            reasons[key] = "remote"
    if gate_is_open(state):
        unnamed = unnamed_data(state, mounted)
        selection.errors |= unnamed
        selection.left_out |= dict.fromkeys(unnamed, "unnamed")
    found = (*selection.volumes, *selection.errors, *selection.left_out, *written)
    names = excluded_names(state, {name for name, _ in found}, settings.exclude, is_replaced=is_replaced)
    selection.excluded.update(reasons, (key for key in found if key[0] in names))
    selection.left_out = {key: one for key, one in selection.left_out.items() if key[0] not in names}
    selection.left_out |= reasons
    selection.errors = {key: one for key, one in selection.errors.items() if key not in selection.excluded}


def skip_rollbacks(selection: Selection, run: Snapshot, before: ClusterState, after: ClusterState) -> None:
    """Remove from the selection the stacks whose data a rollback was replacing between the two states.

    Some of their volumes may be old and others new. A snapshot that precedes a change is not affected.

    A scheduled snapshot postpones these volumes without an error, because an error would leave the stack's
    next release without a snapshot.
    """
    if run.scope is not None and run.scope.reason != "request":
        return
    keys = set[Key]()
    for release in after.releases:
        earlier = before.releases.get(release.id)
        restores = release.data.volumes if release.data else ()
        if any(one.written for one in restores) and (earlier is None or earlier.awaits_data):
            keys.update((one.name, one.target) for one in restores)
            keys.update(data_of(after, service_names(after, release.stack)))
    for key in sorted(keys & selection.volumes.keys()):
        del selection.volumes[key]
        if run.scheduled:
            selection.postponed.add(key)
        else:
            selection.errors[key] = ROLLING_BACK


def _add(selection: Selection, key: Key, volume: LocalVolume, *, is_bound: bool, is_data: bool) -> None:
    if is_excluded(volume.labels):
        selection.excluded.add(key)
    elif reason := _left_out(volume, is_bound=is_bound):
        selection.left_out[key] = reason
        if reason == "size" or (reason == "device" and is_data):
            selection.errors[key] = LACKS[reason]
        else:
            selection.excluded.add(key)
    elif not is_volume_directory(volume_directory("cluster", key[1], volume.name)):
        selection.errors[key] = "its name is not one that the Engine's local driver allows"
    elif not volume.on_disk:
        selection.errors[key] = "its file system is not mounted"
    else:
        selection.volumes[key] = volume
    if volume.size is not None:
        selection.sizes[key] = volume.size


def _left_out(volume: LocalVolume, *, is_bound: bool) -> LeftOut:
    if not storage.is_node_local(volume.driver, volume.options):
        return "remote"
    if not (is_path(volume.name) or is_bound):
        return "device" if "device" in volume.options else ""
    if not volume.on_disk:
        return "system"
    return "size" if (volume.size or 0) > storage.MAX_BIND_BYTES else ""


def _holds_data(state: ClusterState, volume: LocalVolume, node_id: str, is_needed: bool) -> bool:
    """Return whether a volume that a node has listed holds current data.

    A bind source counts only if the cluster state names it (`is_needed`).
    """
    if is_path(volume.name):
        return is_needed
    if volume.name == NOT_A_VOLUME or volume.options.get("type") in storage.MEMORY_TYPES:
        return False
    record = state.volume_on(volume.name, node_id)
    is_gone = record is not None and (bool(record.moved_to) or (record.missing and volume.empty))
    return not is_gone and not replicas.is_dormant(state, volume.name, node_id)


def _needed(state: ClusterState) -> set[Key]:
    """Return the volumes and bind sources whose data an existing service needs, also on a removed node."""
    records = (one for one in state.volumes if one.users and is_local(one) and "device" not in one.options)
    keys = [(one.name, one.node_id) for one in records if not is_path(one.name)]
    used = {
        key for key in keys if not replicas.is_dormant(state, *key) and next_tasks(state, key[:1], key[1])
    }
    return used | {(item.path, item.node_id) for item in pinned_sources(state)}


def _expected_on(state: ClusterState, node_id: str, entries: Mapping[Key, VolumeSnapshot]) -> list[Key]:
    """Return the volumes with current data that are known to be on an unresponsive node."""
    known = {key for key, entry in entries.items() if not entry.retired and not is_path(entry.name)}
    for record in state.volumes_on(node_id):
        is_elsewhere = not is_local(record) or folders.is_out_of_reach(record)
        if record.moved_to or (record.left_by and not record.users) or is_elsewhere:
            known.discard((record.name, node_id))
        elif record.users or record.unclaimed:
            known.add((record.name, node_id))
    return sorted(key for key in known if not replicas.is_dormant(state, *key))


def keys_of(*groups: Group) -> list[Key]:
    """Return the groups' volumes."""
    return [(name, node_id) for group in groups for node_id, names in group.items() for name in names]


def by_stack(state: ClusterState, groups: Iterable[Group]) -> list[list[Group]]:
    """Return the groups in sets that are frozen together, so that a stack's data is of one instant.

    Replicas in separate groups are in different sets, which keeps their service available. A group with a
    snapshot command is in a set of its own: its data is of no single instant, and its command may take long.
    """
    alone = []
    stacks = defaultdict[str, list[list[Group]]](list)
    using = stacks_by_data(state)
    for group in groups:
        stack = max((stack for key in keys_of(group) for stack in using.get(key, ())), default="")
        if not stack or any(needing_command(state, key).intersection(names) for key, names in group.items()):
            alone.append([group])
            continue
        own = users_of(state, keys_of(group))
        fitting = (one for one in stacks[stack] if own.isdisjoint(users_of(state, keys_of(*one))))
        if found := next(fitting, None):
            found.append(group)
        else:
            stacks[stack].append([group])
    return [*alone, *(one for sets in stacks.values() for one in sets)]


def users_of(state: ClusterState, keys: Iterable[Key]) -> set[str]:
    """Return the names of the services that use the volumes."""
    records = filter(None, (record_of(state, *key) for key in keys))
    return {user.service for record in records for user in record.users}


def postpone(selection: Selection, resting: Mapping[Key, int], busy: Set[Key]) -> None:
    """Postpone each group in which every volume is `resting`, or is being read by another
    snapshot (`busy`).
    """
    selection.resting = resting
    skipped = {*resting, *busy}
    for group in [one for one in selection.groups if skipped.issuperset(keys_of(one))]:
        selection.groups.remove(group)
        selection.postponed.update(keys_of(group))
    selection.volumes = {key: one for key, one in selection.volumes.items() if key not in selection.postponed}


def _groups(state: ClusterState, volumes: Mapping[Key, LocalVolume], *, by_replica: bool) -> list[Group]:
    """Group the volumes that one service or replica writes to, or that one standalone container mounts."""
    owners = {
        key: {item.id for item in volume.containers if item.running and not item.task_id}
        for key, volume in volumes.items()
    }
    for task in state.tasks:
        if task.node_id and holds_resources(task.status.state):
            for item in classify(state, task):
                if item.is_written and (item.source, task.node_id) in owners:
                    owners[item.source, task.node_id].add(
                        user_of(task).name if by_replica else task.service_id
                    )
    joined: list[tuple[set[str], list[Key]]] = []
    for key, own in sorted(owners.items()):
        related = [item for item in joined if item[0] & own]
        joined = [item for item in joined if not item[0] & own]
        joined.append(
            (own.union(*(one for one, _ in related)), [key, *(k for _, keys in related for k in keys)])
        )
    return [_by_node(sorted(keys)) for _, keys in joined]


def _by_node(keys: list[Key]) -> Group:
    nodes = sorted({node_id for _, node_id in keys})
    return {node_id: tuple(name for name, where in keys if where == node_id) for node_id in nodes}
