"""Prepares the cluster state of a snapshot for a restore on other machines."""

from collections.abc import Iterator
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Repository, SnapshotSettings, Volume, VolumeSnapshot
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan import images
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.mounts import is_local, new_volume
from swarmpy.plan.volumes.saved import latest_stored, volume_entries
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_LOST = "was a node before the cluster was restored from a snapshot"


@dataclass(frozen=True, slots=True)
class Recovery:
    """What a restore brings back. The volumes of `state` that return have a restore."""

    state: ClusterState
    missing: tuple[Volume, ...]
    """The volumes in use that the snapshot has no data for."""
    skipped: tuple[SavedVolume, ...]
    """The old copies and the removed volumes, which stay in the repository."""


def prepare(state: ClusterState, manifest: Manifest, repository: Repository, *, grace: int) -> Recovery:
    """Give each volume a restore. Without a `grace` period, all nodes are taken for lost."""
    cluster = require_cluster(state)
    settings = replace(cluster.snapshots or SnapshotSettings(repository=repository), repository=repository)
    if cluster.built_in is not None:
        retired_at = 0 if repository.is_built_in else cluster.built_in.retired_at or state.at
        cluster = replace(cluster, built_in=replace(cluster.built_in, retired_at=retired_at))
    changes: list[Change] = [Put(replace(cluster, snapshots=replace(settings, suspended=True)))]
    changes += [Delete("image", image.id) for image in images.unused(state)]
    changes += _known_snapshots(state, manifest)
    if not grace:
        for node in state.nodes:
            down = replace(node.status, state=NodeState.DOWN, message=MESSAGE_LOST)
            changes.append(Put(replace(node, status=down)))
    recorded = [
        (item, sources.entry_for(state, manifest, item)) for item in state.volumes if _is_current(item)
    ]
    found = [(volume, entry) for volume, entry in recorded if entry is not None]
    found += _unrecorded(state, manifest, {(entry.name, entry.node_id) for _, entry in found})
    for volume, entry in found:
        restore = sources.restore_from(entry, ids.derive_id(volume.id, manifest.id))
        changes.append(Put(replace(volume, restore=restore)))
    used = {entry.restic_id for _, entry in found}
    return Recovery(
        state.with_changes(changes, state.version, state.at),
        missing=tuple(volume for volume, entry in recorded if entry is None and not volume.kept_for),
        skipped=tuple(entry for entry in manifest.volumes if entry.restic_id not in used),
    )


def _known_snapshots(state: ClusterState, manifest: Manifest) -> Iterator[Change]:
    """Update the restored state's latest snapshot with the manifest's volumes and their times.

    The cluster state in a snapshot knows only the snapshots before it.
    """
    if (last := latest_stored(state)) is None:
        return
    entries = volume_entries(state)
    for saved in manifest.volumes:
        key = saved.name, saved.node_id
        blank = VolumeSnapshot(name=saved.name, node_id=saved.node_id, node_name=saved.node_name)
        entries[key] = replace(
            entries.get(key, blank),
            taken_at=saved.taken_at,
            restic_id=saved.restic_id,
            size=saved.size,
            directory=saved.directory,
        )
    yield Put(replace(last, volumes=tuple(entry for _, entry in sorted(entries.items()))))


def _is_current(volume: Volume) -> bool:
    return is_local(volume) and bool(volume.users or volume.unclaimed or volume.found)


def _unrecorded(
    state: ClusterState, manifest: Manifest, taken: set[tuple[str, str]]
) -> Iterator[tuple[Volume, SavedVolume]]:
    """Yield the volumes that no task had used when the state was stored, each with a record for it."""
    retired = {(one.name, one.node_id) for run in state.snapshots for one in run.volumes if one.retired}
    by_name: dict[str, list[SavedVolume]] = {}
    for entry in manifest.volumes:
        by_name.setdefault(entry.name, []).append(entry)
    for entry in (item for entries in by_name.values() for item in sources.current(entries)):
        key = (entry.name, entry.node_id)
        record = state.volume_on(entry.name, entry.node_id)
        is_gone = key in retired and entry.snapshot_id != manifest.id
        if key not in taken and not is_gone and (record is None or not (record.moved_to or record.left_by)):
            blank = replace(new_volume(state, *key), node_name=entry.node_name, options=entry.options)
            yield record or replace(blank, provisional=True), entry
