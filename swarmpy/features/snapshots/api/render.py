"""The JSON of snapshots, of their settings, and of a volume's protection. None of it has credentials."""

from collections.abc import Sequence
from functools import cache, partial

from swarmpy.api.render import Json, timestamp
from swarmpy.features.snapshots.plan import schedule, status, ways_back
from swarmpy.model.objects import Snapshot, SnapshotScope, SnapshotSettings, User
from swarmpy.model.restic import DEFAULT_VERIFY_WEEKS
from swarmpy.model.snapshots import MANIFEST, ResticSnapshot, erased_ids
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.commands import owns_data
from swarmpy.plan.volumes.saved import Key
from swarmpy.state.cluster_state import ClusterState


def _time(instant: int) -> str | None:
    return timestamp(instant) if instant else None


def settings(now: int, state: ClusterState, item: SnapshotSettings) -> Json:
    """Render the settings, with the times of the last complete snapshot and of the next."""
    complete = status.last_complete(state)
    return {
        "location": item.repository.location,
        "schedule": item.schedule,
        "timezone": item.timezone or "UTC",
        "keep": item.keep,
        "exclude": item.exclude,
        "include": item.include,
        "freeze_timeout": schedule.freeze_timeout(item, Snapshot(id="", scheduled=True)),
        "command_timeout": item.command_timeout or schedule.DEFAULT_COMMAND_TIMEOUT,
        "verify_weeks": item.verify_weeks or DEFAULT_VERIFY_WEEKS,
        "suspended": item.suspended,
        "next_at": _time(schedule.due_at(now, state)),
        "last_complete_at": _time(complete.started_at if complete else 0),
        "overdue": status.is_overdue(now, state),
    }


def snapshot(item: Snapshot) -> Json:
    """Render a snapshot or a verification."""
    return {
        "id": item.id,
        "type": "verification" if item.verify else "snapshot",
        "scheduled": item.scheduled,
        "scope": item.scope and _scope(item.scope),
        "state": item.state,
        "started_at": _time(item.started_at or item.requested_at),
        "ended_at": _time(item.ended_at),
        "progress": item.progress,
        "errors": item.errors,
        "restic_id": item.restic_id,
        "stored": item.stored,
        "size": item.size,
        "added": item.added,
        "retention": item.retention,
        "retention_error": item.retention_error,
        "volumes": [
            {
                "name": one.name,
                "node": {"id": one.node_id, "name": one.node_name},
                "last_good_at": _time(one.taken_at),
                "restic_id": one.restic_id,
                "directory": one.directory,
                "size": one.size,
                "method": one.method,
                "frozen_for": one.frozen_for,
                "error": one.error,
                "retired": one.retired,
                "left_out": one.left_out,
            }
            for one in item.volumes
        ],
    }


def _scope(scope: SnapshotScope) -> Json:
    names = sorted({name for name, _ in scope.volumes})
    return {"reason": scope.reason, "stack": scope.stack, "release": scope.release or None, "volumes": names}


def listing(state: ClusterState, found: Sequence[ResticSnapshot] | None, stack: str = "") -> list[Json]:
    """Render the recent runs and the manifests in the repository, oldest first. With `stack`, render only
    those with its data, and the `commands` that return to each.

    `found` is the repository's listing, or None if it could not be read. With one, runs whose manifest is
    gone are left out.
    """
    runs = {item.id: item for item in state.snapshots if not item.erases}
    stored = {"".join(item.values("snapshot")): item for item in found or () if MANIFEST in item.tags}
    if found is not None:
        runs = {key: item for key, item in runs.items() if not item.restic_id or key in stored}
        runs |= {key: _from_tags(key, item) for key, item in stored.items() if key not in runs}
    ordered = sorted(runs.values(), key=lambda one: one.started_at or one.requested_at)
    if not stack:
        return list(map(snapshot, ordered))
    commands = ways_back.StackWays(state, stack, erased_ids(found or ())).of(ordered, stored)
    return [snapshot(item) | {"commands": commands[item.id]} for item in ordered if item.id in commands]


def _from_tags(key: str, manifest: ResticSnapshot) -> Snapshot:
    def number(name: str) -> int:
        return next((int(text) for text in manifest.values(name) if text.isdecimal() and len(text) < 19), 0)

    return Snapshot(
        id=key,
        state="complete" if "complete" in manifest.tags else "partial",
        restic_id=manifest.id,
        started_at=number("started") * SECOND or manifest.time,
        stored=number("volumes"),
        size=number("size"),
        scope=manifest.scope,
    )


def volumes(now: int, state: ClusterState) -> dict[Key, Json]:
    """Render the last good snapshot of each volume, also of those that are gone."""
    return {
        key: {"name": key[0], "node": {"id": key[1], "name": item.entry.node_name}, "size": item.entry.size}
        | {"state": item.health, "last_good_at": _time(item.entry.taken_at), "error": item.error}
        | {"restic_id": item.entry.restic_id, "directory": item.entry.directory}
        | {"left_out": item.entry.left_out, "space": item.entry.space}
        | {"command": ways_back.restore_command(state, key) if item.entry.taken_at else ""}
        for key, item in status.protections(now, state).items()
    }


def for_deployer(state: ClusterState, user: User, listed: Json) -> Json:
    """Return the part of a listing that concerns the user's volumes. Errors may name others."""
    is_own = cache(partial(owns_data, state, user))
    hidden = {
        "progress": "",
        "errors": [],
        "retention_error": "",
        "stored": 0,
        "size": 0,
        "added": 0,
        "volumes": [],
    }
    snapshots = []
    for item in (one for one in listed["snapshots"] if one["type"] == "snapshot"):
        scope = item["scope"] and item["scope"] | {"volumes": list(filter(is_own, item["scope"]["volumes"]))}
        if not scope or (scope["volumes"] and scope["stack"] in ("", *user.stacks)):
            snapshots.append(item | hidden | {"scope": scope})
    return {
        "snapshots": snapshots,
        "volumes": [one | {"error": ""} for one in listed["volumes"] if is_own(one["name"])],
        "settings": listed["settings"] and {key: listed["settings"][key] for key in ("suspended", "overdue")},
        "error": listed["error"] and "ask an admin for the cause",
    }
