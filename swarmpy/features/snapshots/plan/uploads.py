"""The upload of a snapshot's local copies: what came of an attempt, and when the next is due.

Between attempts the snapshot counts as ended, so that it delays nothing. Its `local` entries can still be
restored from.
"""

from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.manifest import Results
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.snapshots.plan.scopes import mounts_of
from swarmpy.features.snapshots.plan.selection import Selection
from swarmpy.model.labels.snapshots import is_excluded
from swarmpy.model.objects import Snapshot, SnapshotScope, VolumeSnapshot
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import Outcome
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.problem_types import DAY, HOUR
from swarmpy.plan.releases.data import LIFETIME
from swarmpy.plan.volumes.saved import Key, rest_id
from swarmpy.state.cluster_state import ClusterState

MIN_DELAY, MAX_DELAY = 10 * SECOND, HOUR
"""The bounds of the wait for the next attempt, which is half of the copy's age."""


def of_copies(state: ClusterState, key: str, scope: SnapshotScope, number: int, taken_at: int) -> Snapshot:
    """Return a snapshot whose copies the nodes already hold under `number`.

    It is queued for upload if `can_be_stored` allows that, and is otherwise marked as failed.
    """
    entries = (
        VolumeSnapshot(name=one, node_id=node, taken_at=taken_at, local=True) for one, node in scope.volumes
    )
    run = Snapshot(
        id=key,
        scope=scope,
        requested_at=taken_at,
        started_at=taken_at,
        copied_at=taken_at,
        copy=number,
        volumes=tuple(entries),
    )
    return run if can_be_stored(state, run) else replace(run, state="failed", ended_at=taken_at)


def can_be_stored(state: ClusterState, run: Snapshot) -> bool:
    """Return whether snapshots are turned on and, for replaced data, do not exclude it."""
    if (settings := settings_of(state)) is None:
        return False
    names = {name for name, _ in run.keys if run.is_of_replaced_data}
    return not excluded_names(state, names, settings.exclude, is_replaced=True)


def status_of(key: Key, outcome: Outcome, instant: int) -> VolumeSnapshot:
    """Return the entry of a volume that is stored or has failed, before there is a manifest."""
    return VolumeSnapshot(
        name=key[0],
        node_id=key[1],
        taken_at=0 if outcome.error else instant,
        restic_id=outcome.restic_id,
        method=outcome.method,
        size=outcome.size,
        error=outcome.error,
    )


def resumed(run: Snapshot, listings: Mapping[str, Sequence[LocalVolume] | str]) -> Results:
    """Return the results that a later attempt starts from. The copies to store have no outcome yet."""
    results = Results(Selection())
    for entry in run.volumes:
        key = entry.name, entry.node_id
        listing = listings.get(entry.node_id, ())
        found = (
            None if isinstance(listing, str) else next((one for one in listing if one.name == key[0]), None)
        )
        results.selection.volumes[key] = found or LocalVolume(name=entry.name)
        results.instants[key] = entry.taken_at
        outcome = Outcome(name=entry.name, restic_id=entry.restic_id, method=entry.method, size=entry.size)
        if not entry.local:
            results.outcomes[key] = replace(outcome, error=entry.error)
        elif isinstance(listing, str):
            results.outcomes[key] = replace(outcome, error=listing)
        elif found is None or is_excluded(found.labels):
            results.outcomes[key] = replace(outcome, error="it was removed or excluded", gone=True)
    return results


def has_failed(run: Snapshot, results: Results) -> bool:
    """Return whether a node has begun to store a held copy, and the repository has not taken all of it."""
    outcomes = (results.outcomes[key] for key in run.local_keys if key in results.outcomes)
    return any(one.error and one.method for one in outcomes)


def concluded(state: ClusterState, run: Snapshot, results: Results, written: Snapshot | None) -> Snapshot:
    """Return the snapshot after an attempt. `written` is what its manifest says, if it has one."""
    listed = {(one.name, one.node_id): one for one in written.volumes} if written else {}
    volumes, errors = [], []
    for entry in run.volumes:
        key = entry.name, entry.node_id
        outcome = results.outcomes.get(key) or Outcome(name=entry.name, error="it was removed meanwhile")
        if outcome.gone and _belongs_to_checkpoint(state, key, run.copy):
            continue
        result = listed.get(key) or replace(entry, taken_at=0, local=False, error=outcome.error)
        if result.error:
            errors.append(f"volume {entry.name}: {result.error}")
        if entry.local and result.error and not outcome.gone:
            result = replace(entry, size=results.selection.sizes.get(key, entry.size))
        volumes.append(result)
    if written is not None:
        left_out = results.selection.excluded & mounts_of(state, run)
        volumes += (replace(listed[key], taken_at=0, restic_id="") for key in sorted(left_out))
        return replace(written, volumes=tuple(volumes))
    return replace(
        run, state="failed" if errors else "complete", errors=tuple(errors), volumes=tuple(volumes)
    )


def _belongs_to_checkpoint(state: ClusterState, key: Key, number: int) -> bool:
    """Return whether a checkpoint has updated the copy or put it back, so that no restore point was lost."""
    later = (one for one in state.checkpoints if one.number >= number and one.node_id == key[1])
    return any(key[0] in one.volumes and one.phase not in ("skipped", "discarding") for one in later)


def split(run: Snapshot) -> list[Snapshot]:
    """Split a partly stored snapshot into two: the stored volumes, and those still only in local copies."""
    if not run.restic_id or not run.local_keys or run.scope is None:
        return [run]
    rest = Snapshot(
        id=rest_id(run.id),
        scope=replace(run.scope, volumes=tuple(run.local_keys)),
        state="failed",
        requested_at=run.requested_at,
        started_at=run.started_at,
        ended_at=run.ended_at,
        errors=run.errors,
        volumes=tuple(one for one in run.volumes if one.local),
        copied_at=run.copied_at,
        copy=run.copy,
    )
    return [replace(run, volumes=tuple(one for one in run.volumes if not one.local)), rest]


def waiting(state: ClusterState) -> list[Snapshot]:
    """Return the snapshots that wait for another upload, except those for which retention is making room."""
    return [run for run in state.snapshots if run.ended and run.local_keys and run.retention != "pending"]


def in_the_way(state: ClusterState, run: Snapshot) -> list[Snapshot]:
    """Return the waiting snapshots whose upload is retried at once, because a user has asked for `run`."""
    if run.verify or run.scheduled or (run.scope and run.scope.reason != "request"):
        return []
    return [one for one in waiting(state) if not run.scope or set(one.local_keys) & set(run.keys)]


def due_at(run: Snapshot) -> int:
    """Return when the next attempt is due (wall-clock ns)."""
    return run.ended_at + min(max((run.ended_at - run.copied_at) // 2, MIN_DELAY), MAX_DELAY)


def retried(now: int, run: Snapshot) -> Snapshot:
    """Return the snapshot queued again, or without its local copies once their time is up."""
    if now < run.copied_at + LIFETIME:
        return replace(run, state="queued", attempts=0, retention="", retention_error="")
    error = f"it could not be stored for {LIFETIME // DAY} days"
    volumes = (
        replace(one, local=False, taken_at=0, error=error) if one.local else one for one in run.volumes
    )
    return replace(run, volumes=tuple(volumes), errors=(error, *run.errors))
