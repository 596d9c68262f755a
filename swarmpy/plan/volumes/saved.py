"""What the recorded snapshots say of volumes. The advice for a lost volume depends on it."""

import shlex
from collections.abc import Iterable, Mapping, Set
from datetime import UTC, datetime

from msgspec.structs import replace

from swarmpy.model.ids import SHORT_ID_LENGTH, derive_id
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Repository, Snapshot, Volume, VolumeSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import FREEZE, UNCHANGED
from swarmpy.plan.nodes import sickness
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.binds import pinned_sources
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.plan.volumes.mounts import is_local, node_name
from swarmpy.state.cluster_state import ClusterState

Key = uses.Key
MAX_QUIET_COPY = 2 << 30
"""Before a release, a volume up to this size is copied even if nothing writes to it."""
LOST = "no node of the cluster has its snapshots any more"
MISSING = "it is gone from its node, although a service needs it: restore it with 'swarmpy snapshot restore'"


def repositories(state: ClusterState) -> list[Repository]:
    """Return the repository in use, and the built-in one if that still has earlier snapshots."""
    if (cluster := state.cluster) is None:
        return []
    found = [cluster.snapshots.repository] if cluster.snapshots else []
    if cluster.built_in and cluster.built_in.retired_at and state.snapshot_placements:
        found.append(cluster.built_in.repository)
    return found


def is_restored(state: ClusterState) -> bool:
    """Return whether snapshots are suspended since a restore, so that nodes may have unrecorded ones."""
    return bool(state.cluster and state.cluster.snapshots and state.cluster.snapshots.suspended)


def history(state: ClusterState, *, scoped: bool = False) -> list[Snapshot]:
    """Return the verifications and the cluster's snapshots in the order of their requests, and with `scoped`
    also the snapshots of some volumes.
    """
    return sorted(
        (one for one in state.snapshots if scoped or not one.scope),
        key=lambda item: (item.created_at, item.id),
    )


def rest_id(snapshot_id: str) -> str:
    """Return the ID under which the rest of a snapshot's local copies is stored, once it has been split."""
    return derive_id(snapshot_id, "rest")


def latest_stored(state: ClusterState) -> Snapshot | None:
    """Return the latest snapshot that has a manifest."""
    return next((one for one in reversed(history(state)) if one.restic_id), None)


def volume_entries(state: ClusterState) -> dict[Key, VolumeSnapshot]:
    """Return what the latest stored snapshot says of each volume, or a later one that has stored it."""
    snapshot = latest_stored(state) or Snapshot(id="")
    entries = {(entry.name, entry.node_id): entry for entry in snapshot.volumes}
    for run in state.snapshots:
        if run.scope and run.restic_id and not run.is_of_replaced_data:
            for entry in (one for one in run.volumes if not one.error):
                key = entry.name, entry.node_id
                if entry.taken_at > (entries[key].taken_at if key in entries else snapshot.started_at):
                    entries[key] = replace(entry, retired=run.scope.reason == "removed")
    for key, entry in list(entries.items()):
        if not _is_lost(state, entry):
            continue
        if entry.retired:
            del entries[key]
        else:
            entries[key] = replace(entry, taken_at=0, restic_id="", space=0, error=entry.error or LOST)
    return entries


def _is_lost(state: ClusterState, entry: VolumeSnapshot) -> bool:
    """Return whether a built-in snapshot was erased, or all nodes that stored it have left the cluster."""
    record = state.snapshot_placements.get(f"/{entry.directory}")
    if record is None or not entry.restic_id or is_restored(state):
        return False
    nodes = (state.nodes.get(key) for key in record.holders)
    is_built_in = any(repository.is_built_in for repository in repositories(state)[:1])
    return is_built_in and all(node is None or node.status.has_left for node in nodes)


def data_of(state: ClusterState, services: Set[str]) -> dict[Key, set[str]]:
    """Return the services' volumes and bind sources with current data, each with its users' names."""
    mounted = mounts_of(state, services)
    return _data_in(state, services, mounted, unstored_scratch(state, mounted))


def mounts_of(state: ClusterState, services: Set[str]) -> dict[Key, list[uses.Use]]:
    """Return what the services with these names have mounted."""
    return uses.of_services(state, filter(None, map(state.service_named, sorted(services))))


def unstored_scratch(state: ClusterState, mounted: Mapping[Key, list[uses.Use]]) -> set[str]:
    """Return the names of the scratch volumes and folders that snapshots leave out.

    Snapshots do store an image's unwritten volume if its stack has other data. The volume may be written
    later, and the stack could then not return to a snapshot that lacks it.
    """
    stacks = {name: _members(state, service) for name, service in uses.unwritten(state, mounted).items()}
    with_data = {members for members in set(stacks.values()) if has_data_beyond(state, members)}
    return uses.scratch_names(mounted) - {name for name, members in stacks.items() if members in with_data}


def has_data_beyond(state: ClusterState, services: Set[str], keys: Set[Key] = frozenset()) -> bool:
    """Return whether the services have written data outside the volumes and bind sources `keys`."""
    mounted = mounts_of(state, services)
    return not _data_in(state, services, mounted, uses.scratch_names(mounted)).keys() <= keys


def _members(state: ClusterState, name: str) -> frozenset[str]:
    """Return the names of the service and of the others in its stack."""
    service = state.service_named(name)
    if service is None or not (stack := service.view.labels.get(NAMESPACE_LABEL)):
        return frozenset({name})
    return frozenset(one.name for one in state.services if one.view.labels.get(NAMESPACE_LABEL) == stack)


def _data_in(
    state: ClusterState, services: Set[str], mounted: Mapping[Key, list[uses.Use]], scratch: Set[str]
) -> dict[Key, set[str]]:
    found = recorded_data_of(state, services)
    for key, names in uses.unrecorded(state, mounted).items():
        found.setdefault(key, set()).update(names)
    return {key: names for key, names in sorted(found.items()) if key[0] not in scratch}


def recorded_data_of(state: ClusterState, services: Set[str]) -> dict[Key, set[str]]:
    """Like `data_of`, but only for the recorded volumes and bind sources that the services' slots stay with,
    including scratch.
    """
    volumes = (one for one in state.volumes if is_local(one) and not one.moved_to)
    users = {(one.name, one.node_id): {user.service for user in one.users} for one in volumes}
    users |= {(one.path, one.node_id): {user.service for user in one.users} for one in pinned_sources(state)}
    return {key: names for key, names in sorted(users.items()) if names & services}


def taken_over(state: ClusterState) -> set[Key]:
    """Return the data of the Compose projects that are being taken over. No task has used it yet."""
    return {(name, one.node_id) for one in state.takeovers if one.precedes_release for name in one.data}


def is_copied(entry: VolumeSnapshot) -> bool:
    """Return whether the snapshot before a release makes a local copy of the volume."""
    if entry.error or entry.method == FREEZE:
        return True
    return entry.method == UNCHANGED and entry.size <= MAX_QUIET_COPY


def failures(run: Snapshot) -> dict[Key, str]:
    """Return the volumes of a snapshot's scope that it lacks, each with the reason."""
    if run.volumes or run.state == "complete":
        errors = {(one.name, one.node_id): one.error for one in run.volumes}
        return {key: error for key, error in errors.items() if error and key in run.keys}
    return dict.fromkeys(run.keys, "; ".join(run.errors) or "the snapshot settings have changed")


def without_snapshot(state: ClusterState, key: Key, reason: str) -> str:
    """Say why a volume gets no snapshot before its data changes, with the problem that its node reports."""
    problem = sickness.describe(state.nodes.get(key[1]))
    if problem and problem not in reason:
        reason = f"{reason}; {problem}"
    return f"no snapshot was taken of {key[0]} on node {node_name(state, key[1])}: {reason}"


def short_time(at: int) -> str:
    """Format a time (ns) to the second, as --at accepts it."""
    return f"{datetime.fromtimestamp(at // SECOND, UTC):%FT%TZ}"


def return_command(stack: str, snapshot_id: str, names: Iterable[str] = ()) -> str:
    """Return the command that takes a stack, or only the volumes `names`, back to a snapshot."""
    words = ("--data", "--at", snapshot_id[:SHORT_ID_LENGTH], stack, *names)
    return shlex.join(("swarmpy", "stack", "rollback", *words))


def restore_command(state: ClusterState, key: Key, snapshot_id: str, *flags: str, overwrite: bool) -> str:
    """Return the command that restores what a snapshot, or without an ID the latest, has of a volume."""
    words = ["--overwrite"] if overwrite else []
    if snapshot_id:
        words += ["--at", snapshot_id[:SHORT_ID_LENGTH]]
    words += ["--from", node_name(state, key[1]), *flags, key[0]]
    return shlex.join(["swarmpy", "snapshot", "restore", *words])


def last_good(
    state: ClusterState, entries: Mapping[Key, VolumeSnapshot], volume: Volume
) -> VolumeSnapshot | None:
    """Return the entry with the latest snapshot of a volume's data, which may have been on another node."""

    def is_of_this_data(entry: VolumeSnapshot) -> bool:
        there = state.volume_on(entry.name, entry.node_id)
        if there is None or there.moved_to or there.id == volume.id:
            return True
        return not there.users and entry.taken_at <= (there.used_until or there.updated_at)

    found = (
        entries.get((volume.name, key)) for key in sorted({volume.node_id, *predecessors(state, volume)})
    )
    stored = (entry for entry in found if entry is not None and entry.taken_at and is_of_this_data(entry))
    return max(stored, key=lambda entry: entry.taken_at, default=None)
