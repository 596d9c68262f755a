"""How well each volume is protected, for `volume ls`, the dashboard, metrics and problems."""

from dataclasses import dataclass
from typing import Literal

from msgspec.structs import replace

from swarmpy.features.snapshots.plan.exclusion import excluded_names, recorded_data
from swarmpy.features.snapshots.plan.schedule import data_times, overdue_at, rests, settings_of
from swarmpy.model.objects import Snapshot, VolumeSnapshot
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import Key, history, last_good, latest_stored, volume_entries
from swarmpy.state.cluster_state import ClusterState

Health = Literal["ok", "pending", "failed", "overdue", "excluded", "retired"]
"""`pending`: it has no snapshot yet, and none was due. `retired`: only its old snapshot is left."""


@dataclass(frozen=True, slots=True)
class Protection:
    """A volume's last good snapshot, and whether that is as recent as it should be."""

    entry: VolumeSnapshot
    health: Health
    error: str = ""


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


def protections(now: int, state: ClusterState) -> dict[Key, Protection]:
    """Return the protection at the wall-clock time `now` of the volumes that snapshots or the cluster know.

    It is empty unless snapshots are configured.
    """
    if (settings := settings_of(state)) is None:
        return {}
    entries = volume_entries(state)
    last = latest(state)
    stored = latest_stored(state)
    since = {key: entry.taken_at or (stored.started_at if stored else 0) for key, entry in entries.items()}
    since |= {key: since[key] + rest for key, rest in rests(entries.values()).items()}
    recorded = dict(entries)
    unseen = set[Key]()
    for record in recorded_data(state):
        key = record.name, record.node_id
        is_new = key not in entries or (
            entries[key].retired and stored and record.created_at > stored.started_at
        )
        if is_new:
            entries[key] = VolumeSnapshot(name=key[0], node_id=key[1], node_name=node_name(state, key[1]))
            since[key] = max(record.created_at, stored.started_at if stored else 0)
            unseen.add(key)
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
    deadlines = {time: overdue_at(settings, time) for time in set(since.values())}

    def judge(key: Key, entry: VolumeSnapshot) -> Protection:
        if entry.retired:
            return Protection(entry, "excluded" if entry.method == EXCLUDED else "retired")
        if error := failure or entry.error:
            return Protection(entry, "failed", error)
        if 0 < deadlines[since[key]] < now:
            return Protection(entry, "overdue")
        return Protection(entry, "ok" if entry.taken_at else "pending")

    return {key: judge(key, entry) for key, entry in sorted(entries.items())}


def is_overdue(now: int, state: ClusterState) -> bool:
    """Return whether a scheduled snapshot should have been complete by now.

    In the built-in repository a partial one will do, because what it lacks is a risk, and none is due before
    there is data.
    """
    if (settings := settings_of(state)) is None:
        return False
    is_built_in = settings.repository.is_built_in
    good = latest_stored(state) if is_built_in else last_complete(state)
    since = good.started_at if good else 0
    if is_built_in and 0 < overdue_at(settings, since) < now:
        since = max(since, min(data_times(state, settings).values(), default=now))
    return 0 < overdue_at(settings, since) < now
