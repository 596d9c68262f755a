"""How a checkpoint shares its volumes' one local copy with snapshots.

A snapshot stores the copy, as the last pass of the one before the release. Later snapshots may then overwrite
it.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import scopes
from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.stacks.plan.releases import undo
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Checkpoint, Release, Snapshot, SnapshotScope, VolumeRestore, VolumeSnapshot
from swarmpy.model.streams.checkpoints import Step
from swarmpy.plan.lookup import needs
from swarmpy.plan.releases import history, local_copies
from swarmpy.plan.volumes.saved import Key, data_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def _keys(checkpoint: Checkpoint) -> set[Key]:
    return {(name, checkpoint.node_id) for name in checkpoint.volumes}


def _included(state: ClusterState, checkpoint: Checkpoint) -> list[str]:
    """Return the volumes that snapshots store."""
    if (settings := settings_of(state)) is None:
        return []
    return sorted(set(checkpoint.volumes) - excluded_names(state, set(checkpoint.volumes), settings.exclude))


def queue(now: int, state: ClusterState, checkpoint: Checkpoint) -> list[Change]:
    """Return the changes that have a complete copy stored, if that is due."""
    if not checkpoint.has_copy or checkpoint.has_snapshot or not settings_of(state):
        return []
    queued = Put(replace(checkpoint, has_snapshot=True), "its copy is stored")
    keys = tuple((name, checkpoint.node_id) for name in _included(state, checkpoint))
    if not keys:
        return [queued]
    release = _release_of(state, checkpoint)
    taken_at = checkpoint.taken_at
    run = Snapshot(
        id=derive_id(checkpoint.id, "snapshot"),
        scope=SnapshotScope(reason="release", stack=checkpoint.stack, volumes=keys, release=release),
        requested_at=now,
        started_at=taken_at,
        copied_at=taken_at,
        copy=checkpoint.number,
        volumes=tuple(
            VolumeSnapshot(name=key[0], node_id=key[1], taken_at=taken_at, local=True) for key in keys
        ),
    )
    return [queued, Put(run, f"service {checkpoint.service} has a checkpoint")]


def _release_of(state: ClusterState, checkpoint: Checkpoint) -> int:
    """Return the release whose rollback gets this copy in place of the earlier one, or 0."""
    release = _release_under_way(state, checkpoint)
    if release is None:
        return 0
    for run in _earlier_runs(state, checkpoint, release):
        is_earlier_checkpoint = run.copy >= release.created_at
        if is_earlier_checkpoint or (run.restic_id and _has_related_data(state, checkpoint, release)):
            return 0
    return release.number


def _release_under_way(state: ClusterState, checkpoint: Checkpoint) -> Release | None:
    """Return the release that the checkpoint was taken for, unless that is a rollback with data."""
    begun = [
        one for one in history.releases_of(state, checkpoint.stack) if one.created_at <= checkpoint.created_at
    ]
    return begun[-1] if begun and not begun[-1].data else None


def _earlier_runs(state: ClusterState, checkpoint: Checkpoint, release: Release) -> Iterator[Snapshot]:
    """Yield the release's snapshots that have one of the checkpoint's volumes."""
    for run in state.snapshots:
        is_of_release = run.scope and (run.scope.stack, run.scope.release) == (release.stack, release.number)
        if is_of_release and _keys(checkpoint).intersection(run.keys):
            yield run


def _has_related_data(state: ClusterState, checkpoint: Checkpoint, release: Release) -> bool:
    """Return whether other data must return to the same instant as the checkpoint's volumes.

    That holds for the service's other data, and for that of the stack's services that it uses, such as its
    database. After a job, which may have taken long, it holds for all of the stack's.
    """
    services = history.service_names(state, release.stack)
    if not undo.jobs_run(state, release):
        service = state.service_named(checkpoint.service)
        services &= {one.name for one in needs.needed(state, service)} if service else set()
    services.add(checkpoint.service)
    return not data_of(state, services).keys() <= _keys(checkpoint)


def would_mix_instants(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether the checkpoint would overwrite a copy that is not stored, and that a rollback needs."""
    release = _release_under_way(state, checkpoint)
    if release is None or not _has_related_data(state, checkpoint, release):
        return False
    return any(
        _keys(checkpoint).intersection(run.local_keys) for run in _earlier_runs(state, checkpoint, release)
    )


def record(state: ClusterState, run: Snapshot) -> Iterator[Change]:
    """Yield the checkpoint whose copies a snapshot has just stored, with where they are."""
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
    """Return whether a snapshot is about to store one of the copies, after which they are free to change."""
    return any(_keys(checkpoint).intersection(run.keys) for run in scopes.running(state))


def is_needed_earlier(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether one of the copies is the way back from a failed release, and so must stay as it is."""
    others = (hold for hold in local_copies.holds(state) if hold.number != checkpoint.number)
    return any(hold.has_failed and hold.key in _keys(checkpoint) for hold in others)


def is_lost(state: ClusterState, checkpoint: Checkpoint) -> bool:
    """Return whether a later release has overwritten a copy that was not stored."""
    stored = {(one.name, one.target) for one in checkpoint.stored}
    return bool((_keys(checkpoint) - stored) & local_copies.replaced(state, checkpoint.number))


def for_call(state: ClusterState, checkpoint: Checkpoint, step: Step) -> Step:
    """Return the step with what its node must know about snapshots."""
    return replace(
        step,
        holds=local_copies.on_node(state, checkpoint.node_id),
        stored=tuple(one.name for one in checkpoint.stored),
        keeps_copies=step.action == "discard" and len(_included(state, checkpoint)) == len(step.volumes),
    )
