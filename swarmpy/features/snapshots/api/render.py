"""The JSON of snapshots, of their settings, and of a volume's protection. None of it has credentials."""

from collections.abc import Iterable, Sequence, Set

from msgspec.structs import replace

from swarmpy.api.render import Json, timestamp
from swarmpy.features.snapshots.plan import restore_points, retention, schedule, status
from swarmpy.features.snapshots.plan.owners import Access
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Snapshot, SnapshotScope, SnapshotSettings
from swarmpy.model.restic import DEFAULT_VERIFY_WEEKS
from swarmpy.model.snapshots import MANIFEST, SCHEDULED, Part, ResticSnapshot, erased_ids
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.snapshots import HIDDEN_CAUSE
from swarmpy.plan.volumes.saved import Key, volume_entries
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
        "has_snapshots": any(run.restic_id for run in state.snapshots),
        "password_shown": item.password_shown,
        "overdue": status.is_overdue(now, state),
    }


def snapshot(item: Snapshot) -> Json:
    """Render a snapshot or a verification. A snapshot whose copies await upload is `local`, not `failed`."""
    own = (one.taken_at for one in item.volumes if one.local or one.snapshot_id == item.id[:SHORT_ID_LENGTH])
    return {
        "id": item.id,
        "type": "verification" if item.verify else "snapshot",
        "scheduled": item.scheduled,
        "scope": item.scope and _scope(item.scope),
        "reason": _reason(item),
        "state": "local" if item.state == "failed" and item.local_keys else item.state,
        "started_at": _time(item.started_at or item.requested_at),
        "taken_at": _time(max(own, default=item.started_at or item.requested_at)),
        "ended_at": _time(item.ended_at),
        "progress": item.progress,
        "errors": (*item.errors, *item.skipped),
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
    # A checkpoint's snapshot has only one service's data, so it is shown without a stack.
    is_checkpoint = scope.reason == "release" and not scope.release
    stack = "" if is_checkpoint else scope.stack
    return {"reason": scope.reason, "stack": stack, "release": scope.release or None, "volumes": names}


def _reason(item: Snapshot) -> str:
    if (scope := item.scope) is None:
        return "scheduled" if item.scheduled else "of the whole cluster"
    if scope.release and scope.stack:
        kind = "release" if scope.reason == "release" else "the rollback in release"
        return f"before {kind} {scope.release}"
    volumes = ", ".join(sorted({name for name, _ in scope.volumes}))
    texts = {"request": "requested", "release": f"of {volumes}, before a release"}
    return texts.get(scope.reason, f"before {volumes} was {scope.reason}")


def listing(
    state: ClusterState,
    found: Sequence[ResticSnapshot] | None,
    access: Access,
    stack: str = "",
    gone: Set[str] = frozenset(),
) -> list[Json]:
    """Render the recent runs and the manifests in the repository, oldest first. With `stack`, render only
    those with its data, and the `commands` that return to each.

    `found` is the repository's listing, or None if it could not be read. If there is a listing, runs whose
    manifest is gone are left out. `gone` has the short IDs of the restic snapshots that were erased or lost.
    """
    runs = {item.id: item for item in state.snapshots if not item.erases}
    stored = {"".join(item.values("snapshot")): item for item in found or () if MANIFEST in item.tags}
    if found is not None:
        runs = {key: item for key, item in runs.items() if not item.restic_id or key in stored}
        runs |= {key: _from_tags(key, item) for key, item in stored.items() if key not in runs}
        whole = (key for key, item in stored.items() if key in runs and stack in item.values("whole"))
        runs |= {
            key: replace(runs[key], state="complete", skipped=()) for key in whole if runs[key].restic_id
        }
        remains = (retention.remains(item, stored.get(key), gone) for key, item in runs.items())
        runs = {item.id: item for item in remains if item is not None}
    ordered = sorted(runs.values(), key=lambda one: one.started_at or one.requested_at)
    shown = ordered
    if access.user is not None:
        shown = list(filter(None, (_own_part(access, one, stored.get(one.id)) for one in ordered)))
    items = {one.id: snapshot(one) for one in shown}
    for key in items.keys() & stored.keys():
        if access.user is not None and not stored[key].parts:  # the user's share is unknown
            items[key] |= {"stored": None, "size": None}
        items[key] |= _taken_at(filter(access.allows_part, stored[key].own_parts))
    if not stack:
        return list(items.values())
    points = restore_points.StackPoints(state, stack, access, erased_ids(found or ()) | gone)
    for key in (key for key in items.keys() & stored.keys() if stored[key].parts):
        parts = list(points.parts(key, stored[key]))
        items[key] |= {"stored": len(parts), "size": sum(part.size for part in parts)} | _taken_at(parts)
    return [
        items[key] | {"commands": one.commands, "release": one.release, "returnable": one.is_whole}
        for key, one in points.of(ordered, stored).items()
        if key in items
    ]


def _taken_at(parts: Iterable[Part]) -> Json:
    """Return the time of a snapshot's newest data, which is the time that restore commands show too."""
    times = [part.taken_at for part in parts]
    return {"taken_at": timestamp(max(times))} if times else {}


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
        scheduled=SCHEDULED in manifest.tags,
    )


def _own_part(access: Access, run: Snapshot, manifest: ResticSnapshot | None) -> Snapshot | None:
    """Return what a deployer may see of a run, or None if the run concerns only other users' data.

    Errors are removed, because they may name other users' volumes.
    """
    assert access.user is not None
    stored = manifest.own_parts if manifest else []
    own = list(filter(access.allows_part, stored))
    scope = run.scope

    def is_own(name: str) -> bool:
        time = run.started_at or run.requested_at
        if access.lists_folder(name, time):
            return True
        if any(part.name == name for part in stored):
            return any(part.name == name for part in own)
        if scope and scope.stack:
            return access.allows(name, scope.stack, time)
        return access.allows_unrecorded(name, time)

    if scope is not None:
        scope = replace(scope, volumes=tuple(key for key in scope.volumes if is_own(key[0])))
    if run.verify or (scope and not (scope.volumes and scope.stack in ("", *access.user.stacks))):
        return None
    run = replace(
        run, progress="", errors=(), skipped=(), retention_error="", added=0, volumes=(), scope=scope
    )
    return replace(run, stored=len(own), size=sum(part.size for part in own))


def volumes(now: int, state: ClusterState, access: Access) -> dict[Key, Json]:
    """Render the last good snapshot of each volume that the user may see, including removed volumes.

    Only admins get the errors.
    """
    entries = volume_entries(state)
    found = {}
    for key, item in status.protections(now, state).items():
        entry = item.entry
        health = item.health
        # A deployer restores a folder only together with its stack, so the folder gets no command.
        is_only_listed = access.lists_folder(key[0], entry.taken_at or now)
        if not (is_only_listed or access.allows_status(entry)):
            if not (access.owns(key[0]) and state.volume_on(*key)):
                continue
            if entry.taken_at:  # the snapshot is of another volume with the same name
                entry = replace(entry, taken_at=0, restic_id="", size=0, space=0)
                health = "pending"
        has_command = entry.taken_at and not is_only_listed
        found[key] = (
            {"name": key[0], "node": {"id": key[1], "name": entry.node_name}, "size": entry.size}
            | {"state": health, "last_good_at": _time(entry.taken_at)}
            | {"error": "" if access.user else item.error}
            | {"restic_id": entry.restic_id, "directory": entry.directory}
            | {"left_out": entry.left_out, "space": entry.space}
            | {"command": restore_points.to_last_good(state, entries, key) if has_command else ""}
        )
    return found


def for_deployer(listed: Json) -> Json:
    """Return a listing for a deployer, with most settings and the error hidden: they may name
    others' data.
    """
    return listed | {
        "settings": listed["settings"] and {key: listed["settings"][key] for key in ("suspended", "overdue")},
        "error": listed["error"] and HIDDEN_CAUSE,
    }
