"""How well each volume is protected, for `volume ls`, the dashboard, metrics and problems."""

from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names, recorded_data, unnamed_data
from swarmpy.features.snapshots.plan.schedule import data_times, overdue_at, rests, settings_of
from swarmpy.model.objects import Snapshot, VolumeSnapshot
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import DAY
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import Key, history, last_good, latest_stored, volume_entries
from swarmpy.state.cluster_state import ClusterState

MAX_MANUAL_AGE = 7 * DAY
"""How long a snapshot is recent if there is no schedule to judge it by."""
Health = Literal["ok", "pending", "failed", "overdue", "excluded", "retired"]
"""`pending`: it has no snapshot yet, and none was due. `retired`: only its old snapshot is left."""


@dataclass(frozen=True, slots=True)
class Protection:
    """A volume's last good snapshot, and whether that is as recent as it should be."""

    entry: VolumeSnapshot
    health: Health
    error: str = ""
    is_stale: bool = False
    """Whether the volume should have a newer snapshot by now.

    One failed attempt alone does not make it stale.
    """


def latest(state: ClusterState, *, verify: bool = False) -> Snapshot | None:
    """Return the snapshot, or the verification, that ended last."""
    return next((one for one in reversed(history(state)) if one.ended and one.verify == verify), None)


def last_complete(state: ClusterState) -> Snapshot | None:
    """Return the latest snapshot that stored everything."""
    return next((one for one in reversed(history(state)) if one.restic_id and one.state == "complete"), None)


def latest_retention(state: ClusterState) -> Snapshot | None:
    """Return the latest snapshot whose retention has ended."""
    return next(
        (one for one in reversed(history(state, scoped=True)) if one.retention not in ("", "pending")), None
    )


def _current_entries(state: ClusterState) -> dict[Key, VolumeSnapshot]:
    """Return `volume_entries`, without the entries of unnamed data that has since got a name or is gone."""
    entries = volume_entries(state)
    if unnamed := {key for key, entry in entries.items() if entry.left_out == "unnamed"}:
        for key in unnamed.difference(unnamed_data(state, uses.of_services(state, state.services))):
            del entries[key]
    return entries


def protections(now: int, state: ClusterState) -> dict[Key, Protection]:
    """Return the protection of each volume that snapshots or the cluster know, at the wall-clock time `now`.

    The result is empty unless snapshots are configured.
    """
    if (settings := settings_of(state)) is None:
        return {}
    entries = _current_entries(state)
    last = latest(state)
    stored = latest_stored(state)
    since = {key: entry.taken_at or (stored.started_at if stored else 0) for key, entry in entries.items()}
    since |= {key: since[key] + rest for key, rest in rests(entries.values()).items()}
    recorded = dict(entries)
    unseen = set[Key]()
    scratch = {name for (name, _), one in entries.items() if one.left_out in ("scratch", "unwritten")}
    data_again = scratch - excluded_names(state, scratch, settings.exclude)
    for record in recorded_data(state):
        key = record.name, record.node_id
        is_new = key not in entries or (
            entries[key].retired and stored and record.created_at > stored.started_at
        )
        if is_new:
            entries[key] = VolumeSnapshot(name=key[0], node_id=key[1], node_name=node_name(state, key[1]))
            since[key] = max(record.created_at, stored.started_at if stored else 0)
            unseen.add(key)
        elif key[0] in data_again and entries[key].retired:
            entries[key] = replace(entries[key], retired=False, method="", left_out="")
            since[key] = stored.started_at if stored else 0
        earlier = last_good(state, recorded, record)
        if earlier is not None and earlier.node_id != record.node_id:
            since[key] = earlier.taken_at
            entries[key] = replace(
                entries[key],
                taken_at=earlier.taken_at,
                restic_id=earlier.restic_id,
                size=earlier.size,
                directory=earlier.directory,
                snapshot_id=earlier.snapshot_id,
                stack=earlier.stack,
            )
    excluded = excluded_names(state, {name for name, _ in unseen}, settings.exclude)
    entries |= {
        key: replace(entries[key], retired=True, method=EXCLUDED) for key in unseen if key[0] in excluded
    }
    failure = "; ".join(last.errors) if last is not None and not last.restic_id else ""
    deadlines = {time: overdue_at(settings, time) or time + MAX_MANUAL_AGE for time in set(since.values())}

    def judge(key: Key, entry: VolumeSnapshot) -> Protection:
        if entry.retired:
            return Protection(entry, "excluded" if entry.method == EXCLUDED else "retired")
        is_overdue = deadlines[since[key]] < now
        if error := failure or entry.error:
            return Protection(entry, "failed", error, is_overdue or bool(entry.error and not entry.taken_at))
        if is_overdue:
            return Protection(entry, "overdue", is_stale=True)
        return Protection(entry, "ok" if entry.taken_at else "pending")

    return {key: judge(key, entry) for key, entry in sorted(entries.items())}


def accepts_partial(state: ClusterState) -> bool:
    """Return whether a partial snapshot is accepted, so that each missing volume is reported on its own.

    The built-in repository always accepts one. Any other repository does if the nodes of the missing volumes
    are down, or if no snapshot can be complete because some data is never read.
    """
    settings, stored = settings_of(state), latest_stored(state)
    if settings is None or settings.repository.is_built_in:
        return True
    if stored is None:
        return False
    if not stored.errors or any(one.error and one.left_out for one in stored.volumes):
        return True
    nodes = [state.nodes.get(one.node_id) for one in stored.volumes if one.error]
    return bool(nodes) and all(node and not is_reachable(node) for node in nodes)


def is_overdue(now: int, state: ClusterState) -> bool:
    """Return whether a scheduled snapshot should have been stored by now. In the built-in repository, none is
    due before there is data.
    """
    if (settings := settings_of(state)) is None:
        return False
    good = latest_stored(state) if accepts_partial(state) else last_complete(state)
    since = good.started_at if good else 0
    if settings.repository.is_built_in and 0 < overdue_at(settings, since) < now:
        since = max(since, min(data_times(state, settings).values(), default=now))
    return 0 < overdue_at(settings, since) < now
