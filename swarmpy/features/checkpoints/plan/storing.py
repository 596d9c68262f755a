"""The two snapshots of a checkpoint: one stores its copies, and one the data that its restore replaces.

Each snapshot has only one service's data, so its scope names no stack.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import scopes, uploads
from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.stacks.plan.releases import undo
from swarmpy.model.objects import Checkpoint, Release, Snapshot, SnapshotScope, VolumeRestore
from swarmpy.model.streams.checkpoints import Step
from swarmpy.plan.releases import history, local_copies
from swarmpy.plan.volumes.saved import has_data_beyond
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def _included(state: ClusterState, checkpoint: Checkpoint) -> list[str]:
    """Return the names of the checkpoint's volumes that are not excluded from snapshots."""
    if (settings := settings_of(state)) is None:
        return []
    return sorted(set(checkpoint.volumes) - excluded_names(state, set(checkpoint.volumes), settings.exclude))


def queue(now: int, state: ClusterState, checkpoint: Checkpoint) -> list[Change]:
    """Return the changes that queue a snapshot of the checkpoint's complete copies, unless it has one."""
    if not checkpoint.has_copy or checkpoint.has_snapshot or not settings_of(state):
        return []
    queued = Put(replace(checkpoint, has_snapshot=True), "its copy is stored")
    keys = tuple((name, checkpoint.node_id) for name in _included(state, checkpoint))
    if not keys:
        return [queued]
    release = _release_of(state, checkpoint)
    scope = SnapshotScope(reason="release", volumes=keys, release=release.number if release else 0)
    run = uploads.of_copies(state, checkpoint.snapshot_id, scope, checkpoint.number, checkpoint.taken_at)
    return [queued, Put(run, f"service {checkpoint.service} has a checkpoint")]


def _release_of(state: ClusterState, checkpoint: Checkpoint) -> Release | None:
    """Return the release that the checkpoint was taken for."""
    releases = reversed(history.releases_of(state, checkpoint.stack))
    return next((one for one in releases if one.created_at <= checkpoint.created_at), None)


def of_replaced(now: int, state: ClusterState, checkpoint: Checkpoint) -> list[Change]:
    """Return the change that queues a snapshot of the data that a restore has set aside.

    An abandoned restore may have set aside only some of the volumes.
    """
    if not checkpoint.suffix.isdecimal() or checkpoint.replaced_id in state.snapshots:
        return []
    scope = SnapshotScope(reason="replaced", volumes=checkpoint.keys)
    run = uploads.of_copies(state, checkpoint.replaced_id, scope, int(checkpoint.suffix), now)
    return [Put(run, f"service {checkpoint.service} has returned to its checkpoint")]


def after_restore(now: int, state: ClusterState, checkpoint: Checkpoint) -> Iterator[Change]:
    """Queue a snapshot of the replaced data, and mark the release as undone if that is true.

    The release is undone if it ran no job and its stack has no data outside the checkpoint.
    """
    if not checkpoint.suffix.isdecimal():
        return
    yield from of_replaced(now, state, checkpoint)
    release = _release_of(state, checkpoint)
    if release is None or undo.jobs_run(state, release):
        return
    if not has_data_beyond(state, history.service_names(state, release.stack), set(checkpoint.keys)):
        yield Put(replace(release, was_undone=True), "its data was put back")


def record(state: ClusterState, run: Snapshot) -> Iterator[Change]:
    """Yield the checkpoint whose copies `run` has just stored, updated with their place in the repository."""
    for checkpoint in state.checkpoints:
        if run.restic_id and run.copy == checkpoint.number:
            stored = {one.name: one for one in checkpoint.stored}
            for entry in (one for one in run.volumes if one.restic_id and not one.error):
                stored[entry.name] = VolumeRestore(
                    id=checkpoint.id,
                    snapshot=entry.restic_id,
                    directory=entry.directory,
                    taken_at=entry.taken_at,
                    total=entry.size,
                    name=entry.name,
                    target=entry.node_id,
                )
            yield Put(replace(checkpoint, stored=tuple(stored.values())), "its copy is stored")


def is_uploading(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether a running snapshot includes one of the checkpoint's volumes.

    Once that snapshot has stored the volume's local copy, the copy may be overwritten.
    """
    return any(set(checkpoint.keys).intersection(run.keys) for run in scopes.running(state))


def is_unstored(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether a snapshot has one of the volumes only in its local copy."""
    return any(set(checkpoint.keys).intersection(run.local_keys) for run in state.snapshots)


def is_lost(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether a later release has overwritten a copy that was not stored."""
    stored = {(one.name, one.target) for one in checkpoint.stored}
    return bool((set(checkpoint.keys) - stored) & local_copies.replaced(state, checkpoint.number))


def for_call(state: ClusterState, checkpoint: Checkpoint, step: Step) -> Step:
    """Return the step with what its node must know about snapshots."""
    return replace(
        step,
        holds=local_copies.on_node(state, checkpoint.node_id),
        keeps_copies=step.action == "discard" and len(_included(state, checkpoint)) == len(step.volumes),
    )
