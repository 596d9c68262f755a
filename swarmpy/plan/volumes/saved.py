"""What the recorded snapshots say of volumes. The advice for a lost volume depends on it."""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.model.objects import Snapshot, Volume, VolumeSnapshot
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.state.cluster_state import ClusterState

Key = tuple[str, str]
"""A volume's name and its node's ID."""


def history(state: ClusterState) -> list[Snapshot]:
    """Return the snapshots and verifications in the order of their requests."""
    return sorted(state.snapshots, key=lambda item: (item.created_at, item.id))


def latest_stored(state: ClusterState) -> Snapshot | None:
    """Return the latest snapshot that has a manifest."""
    return next((one for one in reversed(history(state)) if one.restic_id), None)


def volume_entries(state: ClusterState) -> dict[Key, VolumeSnapshot]:
    """Return what the latest stored snapshot says of each volume."""
    snapshot = latest_stored(state)
    if snapshot is None:
        return {}
    return {(entry.name, entry.node_id): entry for entry in snapshot.volumes}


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
