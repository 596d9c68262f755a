"""Snapshots that have a scope: what they read, and in which order they run."""

from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.selection import MISSING, Selection, select
from swarmpy.model.objects import Snapshot, SnapshotScope, SnapshotSettings
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.plan.volumes.saved import Key, history, without_snapshot
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def running(state: ClusterState) -> list[Snapshot]:
    """Return those that have not ended, in the order of their requests."""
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
    """Return whether that holds for any run."""
    return any(is_awaited(state, run) for run in running(state))


def narrowed(
    state: ClusterState, settings: SnapshotSettings, scope: SnapshotScope, required: Collection[Key] = ()
) -> tuple[SnapshotScope, tuple[str, ...]]:
    """Return the scope without the volumes that must hold nothing up, and warnings about those."""
    excluded = excluded_names(state, {name for name, _ in scope.volumes}, settings.exclude)
    keys = [key for key in scope.volumes if key[0] not in excluded]
    if scope.reason == "release":
        reasons = {key: _obstacle(state, key, is_required=key in required) for key in keys}
    else:
        reasons = {key: "it is excluded from snapshots" if key not in keys else "" for key in scope.volumes}
    warnings = tuple(without_snapshot(state, key, reason) for key, reason in reasons.items() if reason)
    return replace(scope, volumes=tuple(key for key in keys if not reasons[key])), warnings


def _obstacle(state: ClusterState, key: Key, *, is_required: bool) -> str:
    """Return why a release does not even try to copy a volume. It does try for data that it may migrate."""
    node = state.nodes.get(key[1])
    record = state.volume_on(*key)
    if node is None:
        return "the node was removed"
    if record is not None and (record.missing or is_restoring(record)):
        return "it is missing" if record.missing else "it is being restored"
    if is_required:
        return ""
    return sickness.describe(node) if is_reachable(node) else "the node is down"


def select_within(
    state: ClusterState,
    settings: SnapshotSettings,
    run: Snapshot,
    listings: dict[str, list[LocalVolume] | str],
) -> Selection:
    """Like `select`, for listings of only the run's volumes. A restore that waits for it is no obstacle."""
    reason = run.scope.reason if run.scope else ""
    restoring = state.restoring_volumes() if run.is_of_replaced_data else ()
    state = state.with_changes([Put(replace(one, restore=None), "") for one in restoring], at=state.at)
    selection = select(state, settings, listings, run)
    errors = ((key, error) for key, error in selection.errors.items() if key in run.keys)
    selection.errors = {key: error for key, error in errors if error != MISSING or reason == "request"}
    failed = {node_id: text for node_id, text in listings.items() if isinstance(text, str)}
    selection.errors |= {
        key: failed[key[1]] for key in run.keys if key[1] in failed and key not in selection.excluded
    }
    return selection
