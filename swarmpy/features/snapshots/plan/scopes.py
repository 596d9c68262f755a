"""Snapshots that have a scope: what they read, and in which order they run."""

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.selection import Selection, select
from swarmpy.model.objects import Snapshot, SnapshotSettings, VolumeSnapshot
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases.history import service_names
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.plan.volumes.saved import MISSING, Key, history, without_snapshot
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def running(state: ClusterState) -> list[Snapshot]:
    """Return the snapshots with a scope that have not ended, in the order of their requests."""
    return [run for run in history(state, scoped=True) if run.scope and not run.ended]


def precedes(run: Snapshot, other: Snapshot) -> bool:
    """Return whether `other` waits for `run`, which is older and reads one of its volumes."""
    return (run.created_at, run.id) < (other.created_at, other.id) and not set(run.keys).isdisjoint(
        other.keys
    )


def is_awaited(state: ClusterState, run: Snapshot) -> bool:
    """Return whether a command or a release waits until the run has reached the repository."""
    return not run.precedes_release or any(precedes(run, one) for one in running(state))


def is_any_awaited(state: ClusterState) -> bool:
    """Return whether a command or a release waits for any running snapshot with a scope."""
    return any(is_awaited(state, run) for run in running(state))


def narrowed(state: ClusterState, settings: SnapshotSettings, run: Snapshot) -> tuple[Snapshot, list[str]]:
    """Return the run without the volumes that it must not wait for, and a warning about each.

    Data that a release does not even try to copy gets an error at once, so the snapshot is never complete.
    """
    scope = run.scope
    assert scope is not None
    excluded = excluded_names(
        state, {name for name, _ in run.keys}, settings.exclude, is_replaced=run.is_of_replaced_data
    )
    keys = [key for key in run.keys if key[0] not in excluded]
    if run.precedes_release:
        reasons = {key: _obstacle(state, key, is_required=key in run.required) for key in keys}
        reasons |= {(one.name, one.node_id): one.error for one in run.volumes if one.name not in excluded}
        lacking = (VolumeSnapshot(name=key[0], node_id=key[1], error=one) for key, one in reasons.items())
        run = replace(run, volumes=tuple(one for one in lacking if one.error))
    else:
        reasons = {key: "it is excluded from snapshots" if key not in keys else "" for key in run.keys}
    warnings = [without_snapshot(state, key, reason) for key, reason in reasons.items() if reason]
    scope = replace(scope, volumes=tuple(key for key in keys if not reasons[key]))
    return replace(run, scope=scope), warnings


def _obstacle(state: ClusterState, key: Key, *, is_required: bool) -> str:
    """Return why a release does not even try to copy a volume, or "".

    If the release may migrate the volume (`is_required`), it tries even on a node that is sick or down.
    """
    node = state.nodes.get(key[1])
    record = state.volume_on(*key)
    if node is None:
        return "the node was removed"
    if record is not None and (record.missing or is_restoring(record)):
        return "it is missing" if record.missing else "it is being restored"
    if is_required:
        return ""
    return sickness.describe(node) if is_reachable(node) else "the node is down"


def mounts_of(state: ClusterState, run: Snapshot) -> set[Key]:
    """Return what the run's stack has mounted, unless the run is only of the data that a command replaces."""
    if run.scope is None or not run.scope.stack or run.is_of_replaced_data:
        return set()
    services = map(state.service_named, service_names(state, run.scope.stack))
    return set(uses.of_services(state, filter(None, services)))


def select_within(
    state: ClusterState,
    settings: SnapshotSettings,
    run: Snapshot,
    listings: dict[str, list[LocalVolume] | str],
) -> Selection:
    """Like `select`, for listings of only the run's volumes.

    A volume is not skipped for being restored if that restore is waiting for this snapshot.
    """
    reason = run.scope.reason if run.scope else ""
    restoring = state.restoring_volumes() if run.is_of_replaced_data else ()
    state = state.with_changes([Put(replace(one, restore=None), "") for one in restoring], at=state.at)
    selection = select(state, settings, listings, run)
    unnamed = {key for key in mounts_of(state, run) if selection.left_out.get(key) == "unnamed"}
    errors = ((key, error) for key, error in selection.errors.items() if key in run.keys or key in unnamed)
    selection.errors = {
        key: error for key, error in errors if error != MISSING or reason in ("request", "release")
    }
    failed = {node_id: text for node_id, text in listings.items() if isinstance(text, str)}
    selection.errors |= {
        key: failed[key[1]] for key in run.keys if key[1] in failed and key not in selection.excluded
    }
    return selection
