"""A snapshot's manifest and status, from what the nodes stored and from the previous manifest."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.features.snapshots.plan import moments
from swarmpy.features.snapshots.plan.owners import Owners
from swarmpy.features.snapshots.plan.retention import shrinks
from swarmpy.features.snapshots.plan.schedule import cost_of, settings_of, stacks_by_data
from swarmpy.features.snapshots.plan.selection import Selection
from swarmpy.model.objects import Snapshot, VolumeSnapshot
from swarmpy.model.snapshots import (
    SHORT_ID_LENGTH,
    VOLUME,
    Manifest,
    ResticSnapshot,
    SavedCluster,
    SavedVolume,
    stored_name,
)
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshots import EXCLUDED, Outcome
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.plan.volumes.saved import Key, volume_entries
from swarmpy.state.cluster_state import ClusterState

MAX_ERRORS = 20
"""How many errors a `Snapshot` object keeps. Those of volumes are also in its `volumes`."""
MAX_FINGERPRINT_LENGTH = 128
SKIPPED = "it was skipped, because another snapshot or a rollback was using it"
NOT_DUE = "it was not due, because an earlier snapshot has stored it since the last scheduled time"
NOT_SHARED = (
    "what the node stored is not in the repository as the leader sees it: the location must be the same "
    "storage on every node"
)


@dataclass(slots=True)
class Results:
    """What one snapshot has stored so far."""

    selection: Selection
    outcomes: dict[Key, Outcome] = field(default_factory=dict)
    instants: dict[Key, int] = field(default_factory=dict)
    """For each volume, the instant that its stored data is from (wall-clock ns)."""
    cluster: SavedCluster | None = None
    errors: list[str] = field(default_factory=list)
    """The errors that concern no volume."""


def by_short_id(stored: Iterable[ResticSnapshot]) -> dict[str, ResticSnapshot]:
    """Index a listing by the prefix of the ID that every version of restic reports."""
    return {item.id[:SHORT_ID_LENGTH]: item for item in stored}


def conclude(
    now: int,
    state: ClusterState,
    run: Snapshot,
    results: Results,
    previous: Manifest | None,
    stored: Sequence[ResticSnapshot],
    latest: ClusterState | None = None,
) -> tuple[Manifest, Snapshot]:
    """Return the manifest to write, and `run` as it is after that. `stored` was listed after the last upload.

    The manifest repeats each entry of `previous` for which it has no newer one. Retention keeps all that the
    newest manifest lists, and therefore the last snapshot of every volume. `latest` is the present state, if
    `state` is from the snapshot's start.
    """
    assert state.cluster is not None
    present = by_short_id(stored)
    fresh, errors = _fresh_entries(state, run, results, present)
    previous_entries = previous.volumes if previous else ()
    kept = (one for one in previous_entries if one.restic_id[:SHORT_ID_LENGTH] in present)
    entries = {(one.name, one.node_id): one for one in kept if not _has_moved(state, one, fresh)} | fresh
    cluster = results.cluster or (previous.cluster if previous else None)
    messages = [*results.errors, *_describe(state, errors)]
    lacking = _skipped(results.selection)
    skipped = _describe(state, lacking)
    manifest = Manifest(
        id=run.id,
        cluster_id=state.cluster.id,
        # Keep the manifests in order, even if the clock was set back.
        taken_at=max(now, previous.taken_at + SECOND if previous else 0),
        started_at=run.started_at,
        swarmpy_version=__version__,
        cluster=cluster,
        volumes=tuple(entry for _, entry in sorted(entries.items())),
        errors=(*messages, *skipped),
        whole_stacks=_whole_stacks(state, fresh, lacking) if lacking and not messages else (),
        scope=run.scope,
        scheduled=run.scheduled,
        shrinks=shrinks(now, state, previous, fresh),
    )
    manifest = replace(manifest, releases=moments.releases_in(latest or state, manifest))
    keys = sorted(entries.keys() | errors.keys() | results.selection.excluded)
    return manifest, replace(
        run,
        state="partial" if manifest.errors else "complete",
        skipped=tuple(skipped[:MAX_ERRORS]) if gate_is_open(state) else (),
        errors=tuple(messages[:MAX_ERRORS]),
        stored=len(fresh),
        size=sum(entry.size for entry in fresh.values()),
        added=sum(results.outcomes[key].added for key in fresh),
        volumes=tuple(_status(state, key, entries.get(key), results, errors.get(key, "")) for key in keys),
        retention="pending",
    )


def _skipped(selection: Selection) -> dict[Key, str]:
    """Return the reason for each volume that the snapshot skipped.

    A costly volume that is resting (see `schedule.rests`) is not listed, because skipping it is normal.
    """
    lacking = (key for key in selection.postponed if not selection.resting.get(key))
    return {key: NOT_DUE if key in selection.resting else SKIPPED for key in lacking}


def _whole_stacks(state: ClusterState, stored: Iterable[Key], lacking: Iterable[Key]) -> tuple[str, ...]:
    using = stacks_by_data(state)
    found = {stack for key in stored for stack in using.get(key, ())}
    return tuple(sorted(found - {stack for key in lacking for stack in using.get(key, ())}))


def _fresh_entries(
    state: ClusterState, run: Snapshot, results: Results, present: Mapping[str, ResticSnapshot]
) -> tuple[dict[Key, SavedVolume], dict[Key, str]]:
    """Return the entries of the volumes that are really in the repository, and the errors of the others."""
    settings = settings_of(state)
    owners = Owners(state)
    last = volume_entries(state)
    entries = {}
    errors = dict(results.selection.errors)
    for key, volume in results.selection.volumes.items():
        outcome = results.outcomes.get(key) or Outcome(name=volume.name, error="it was removed meanwhile")
        found = present.get(outcome.restic_id[:SHORT_ID_LENGTH])
        expected = {VOLUME, f"volume={stored_name(volume.name)}"}
        expected.add(f"node={key[1]}" if found and found.directory else f"snapshot={run.id}")
        if outcome.error or found is None or not expected.issubset(found.tags):
            errors[key] = outcome.error or NOT_SHARED
            continue
        record = record_of(state, *key)
        entries[key] = SavedVolume(
            name=volume.name,
            node_id=key[1],
            node_name=node_name(state, key[1]),
            restic_id=found.id,
            snapshot_id=run.id,
            taken_at=results.instants[key],
            size=outcome.size,
            method=outcome.method,
            labels=volume.labels,
            options=volume.options,
            mark=volume.mark,
            users=record.users if record else (),
            directory=found.directory,
            fingerprint=outcome.fingerprint[:MAX_FINGERPRINT_LENGTH],
            cost=cost_of(settings, run, outcome, last.get(key)) if settings else 0,
            stack=owners.of_volume(volume.name, volume.labels),
        )
    return entries, errors


def _has_moved(state: ClusterState, entry: SavedVolume, fresh: Mapping[Key, SavedVolume]) -> bool:
    """Return whether the entry's data was moved to another node, and has now been stored from there."""
    record = state.volume_on(entry.name, entry.node_id)
    return record is not None and (entry.name, record.moved_to) in fresh


def _describe(state: ClusterState, errors: Mapping[Key, str]) -> list[str]:
    """Return one message for each error of each node, with the volumes that it concerns."""
    names: dict[tuple[str, str], list[str]] = {}
    for (name, node_id), error in sorted(errors.items()):
        names.setdefault((node_name(state, node_id), error), []).append(name)
    return [
        f"{'volumes' if len(found) > 1 else 'volume'} {', '.join(found)} on {node}: "
        + error.removeprefix(f"node {node}: ")
        for (node, error), found in sorted(names.items())
    ]


def _status(
    state: ClusterState, key: Key, entry: SavedVolume | None, results: Results, error: str
) -> VolumeSnapshot:
    selection = results.selection
    active = key in selection.volumes or key in selection.errors or key in selection.postponed
    outcome = results.outcomes.get(key)
    status = VolumeSnapshot(
        name=key[0],
        node_id=key[1],
        node_name=node_name(state, key[1]),
        error=error,
        retired=not active,
        frozen_for=outcome.frozen_for if outcome else 0,
        left_out=selection.left_out.get(key, ""),
    )
    if entry is not None:
        status = replace(
            status,
            node_name=entry.node_name,
            taken_at=entry.taken_at,
            restic_id=entry.restic_id,
            size=entry.size,
            method=entry.method,
            directory=entry.directory,
            cost=entry.cost,
        )
    if entry is not None:
        status = replace(status, snapshot_id=entry.part.snapshot_id, stack=entry.part.stack)
    if error and key in selection.volumes:
        status = replace(status, empty=selection.volumes[key].empty)
    if error or key in selection.excluded:
        status = replace(status, size=selection.sizes.get(key, status.size))
    return replace(status, method=EXCLUDED) if key in selection.excluded else status
