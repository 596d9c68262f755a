"""Decides which local copies of volumes are restore points, so that their nodes keep them.

A volume has one copy. The snapshot before a release and a checkpoint hold it until it is stored, or until
the next release needs it. See docs/design/snapshots.md.
"""

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.model.objects import Checkpoint, Snapshot, VolumeUser
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.model.specs import SECOND
from swarmpy.model.storage import noun_of
from swarmpy.model.streams.snapshots import ANY_ASIDE, Holds
from swarmpy.plan.releases import data
from swarmpy.plan.volumes.copies import is_superseded
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.plan.volumes.saved import Key
from swarmpy.state.cluster_state import ClusterState

FAILURE_TIME = 24 * 3600 * SECOND
"""How long the copy from before a failed release is kept in preference to a copy for the next release."""


@dataclass(frozen=True, slots=True)
class Hold:
    """A local copy that is a restore point, and that its node must therefore keep."""

    key: Key
    number: int
    is_in_use: bool = False
    """Whether an operation is reading or completing it."""
    has_failed: bool = False
    """Whether the release that followed the copy has not succeeded, so that the next release does not
    overwrite it.
    """


def _of_snapshot(state: ClusterState, run: Snapshot) -> Iterator[Hold]:
    keys = run.local_keys if run.ended or run.copied_at else run.keys
    has_failed = False
    if keys and run.scope and state.at < run.copy + FAILURE_TIME:
        first = data.unrepaired_failure(state, run.scope.stack)
        has_failed = first is not None and first.number == run.scope.release and first.state != "running"
    for key in keys:
        yield Hold(key, run.copy, is_in_use=not run.ended, has_failed=has_failed)


def _of_checkpoint(checkpoint: Checkpoint) -> Iterator[Hold]:
    if checkpoint.phase != "restored" and checkpoint.suffix.isdecimal():  # also after an abandoned restore
        yield from (Hold(key, int(checkpoint.suffix), is_in_use=True) for key in checkpoint.keys)
    if checkpoint.phase in ("restored", "skipped", "discarding"):
        return
    stored = {one.name for one in checkpoint.stored if checkpoint.phase == "kept"}
    has_failed = checkpoint.phase != "copying" and not checkpoint.served_at
    for name in set(checkpoint.volumes) - stored:
        yield Hold((name, checkpoint.node_id), checkpoint.number, checkpoint.phase == "restoring", has_failed)


def _of_restores(state: ClusterState) -> Iterator[Hold]:
    restores = [((one.name, one.node_id), one.restore) for one in state.restoring_volumes()]
    for release in state.releases:
        if release.data and release.awaits_data:
            restores += [((one.name, one.target), one) for one in release.data.volumes]
            yield from (
                Hold((one.name, one.target), release.created_at, True) for one in release.data.volumes
            )
    for key, restore in restores:
        if restore is not None and restore.copy and restore.phase != "failed":
            yield Hold(key, restore.copy, is_in_use=True)


def holds(state: ClusterState) -> Iterator[Hold]:
    """Yield the copies that are restore points, or are about to become one."""
    for run in state.snapshots:
        if run.copy:
            yield from _of_snapshot(state, run)
    for checkpoint in state.checkpoints:
        yield from _of_checkpoint(checkpoint)
    yield from _of_restores(state)
    for volume in state.held_volumes():  # the operation that holds the volume may be setting a copy aside
        yield Hold((volume.name, volume.node_id), ANY_ASIDE, is_in_use=True)


def on_node(state: ClusterState, node_id: str, run: Snapshot | None = None) -> Holds:
    """Return the copies that a request tells the node to keep.

    The snapshot `run` may replace the copies of the volumes that its release requires.
    """
    required = run.required if run else ()
    kept = (
        (hold.key[0], hold.number)
        for hold in holds(state)
        if hold.key[1] == node_id and (hold.key not in required or hold.is_in_use or hold.has_failed)
    )
    return Holds(at=state.at, copies=tuple(sorted(set(kept))))


def after_failures(state: ClusterState) -> set[Key]:
    """Return the volumes whose copy from before a failed release remains the restore point for the release
    that repairs it.
    """
    return {hold.key for hold in holds(state) if hold.has_failed}


def replaced(state: ClusterState, number: int) -> set[Key]:
    """Return the volumes whose copy with this number has been overwritten for a later release."""
    later = (run for run in state.snapshots if run.copy > number)
    copied = ((run, (one.name, one.node_id)) for run in later for one in run.volumes if one.taken_at)
    kept = {hold.key for hold in holds(state) if hold.number == number and hold.has_failed}
    return {key for run, key in copied if key in run.required} - kept


def _users(state: ClusterState, name: str, node_id: str) -> tuple[VolumeUser, ...]:
    record = record_of(state, name, node_id)
    return (record.users or record.left_by) if record else ()


def only_in_place(state: ClusterState, entry: SavedVolume) -> str:
    """Say how to restore a snapshot entry that exists only as a local copy.

    Such a copy can replace only the volume on its own node.
    """
    name, node = entry.name, entry.node_name
    text = f"the snapshot of {noun_of(name)} {name} is not stored, and is only on node {node}"
    own = state.volume_on(name, entry.node_id)
    others = (one for one in state.volumes_named(name) if one.users and one.node_id != entry.node_id)
    holder = None if own and own.users else next(others, None)
    if entry.node_id not in state.nodes:
        return f"{text}, which has left the cluster: choose another from 'swarmpy snapshot ls'"
    if holder is None:
        return f"{text}, so it can replace only the data there: see 'swarmpy status' for the cause"
    cure = f"'swarmpy volume move --node {holder.node_name} --to {node} {name}'"
    if own is not None and not is_superseded(state, own):
        # A move may rename such an old copy, which deletes its local copies.
        cure = f"'swarmpy volume use --node {node} {name}'"
        cure += f", which leaves the present data on node {holder.node_name}"
    return (
        f"{text}, which the volume has left. Nothing was changed. While that node is up and active, run "
        f"{cure}, and then repeat this command"
    )


def manifest_of(state: ClusterState, run: Snapshot) -> Manifest:
    """Describe the snapshot's local copies as if they were stored, so that a restore can choose them."""
    assert state.cluster is not None
    # A copy of replaced data is set aside, so no later release overwrites it.
    gone = set() if run.is_of_replaced_data else replaced(state, run.copy)
    entries = (
        SavedVolume(
            name=one.name,
            node_id=one.node_id,
            node_name=node_name(state, one.node_id),
            restic_id="",
            snapshot_id=run.id,
            taken_at=one.taken_at,
            copy=run.copy,
            users=_users(state, one.name, one.node_id),
            stack=run.scope.stack if run.scope else "",
        )
        for one in run.volumes
        if one.local and (one.name, one.node_id) not in gone
    )
    return Manifest(
        id=run.id,
        cluster_id=state.cluster.id,
        taken_at=run.copied_at,
        started_at=run.started_at,
        volumes=tuple(entries),
        scope=run.scope,
    )
