"""Admission of the snapshot settings, of requests for a snapshot, and of the leader's reports on one."""

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import scopes, uploads
from swarmpy.features.snapshots.plan.placement import holders_of, is_busy
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model import commands as c
from swarmpy.model import restic
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.labels import cron
from swarmpy.model.objects import Snapshot, SnapshotPlacement, SnapshotSettings
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.volumes.saved import history
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

HISTORY_LENGTH = 20
"""How many snapshots and verifications the cluster state keeps, besides the latest of each kind."""
MIN_FREEZE_TIMEOUT = SECOND // 10
MAX_FREEZE_TIMEOUT = 300 * SECOND
MAX_COMMAND_TIMEOUT = 24 * 3600 * SECOND
MAX_PATTERNS = 200
MAX_PATTERN_LENGTH = 255
NOT_CONFIGURED = (
    "snapshots are turned off: run 'swarmpy snapshot configure --repo built-in', or name a repository"
)
SUSPENDED = (
    "snapshots are suspended, because this cluster was restored and the original may still use the "
    "repository: if it does not, run 'swarmpy snapshot configure --resume'"
)


def _admit_configure(now: int, state: ClusterState, command: c.ConfigureSnapshots) -> Admitted:
    return _configure(now, state, command.settings), c.Result()


def _admit_record(_now: int, state: ClusterState, command: c.RecordSnapshot) -> Admitted:
    return _record(state, command.snapshot), c.Result(id=command.snapshot.id)


def _admit_place(_now: int, state: ClusterState, command: c.PlaceSnapshots) -> Admitted:
    if holders_of(state, command.directory) != command.previous or (command.when_idle and is_busy(state)):
        raise FailedPrecondition("the built-in repository has changed meanwhile: try again")
    key = f"/{command.directory}"
    if command.holders is None:
        return [Delete("snapshot-placement", key, "expired")], c.Result()
    record = state.snapshot_placements.get(key) or SnapshotPlacement(id=key)
    return [Put(replace(record, holders=command.holders), "placed")], c.Result()


def check_settings(settings: SnapshotSettings) -> None:
    """Raise InvalidArgument unless the settings are valid."""
    repository = settings.repository
    subject = ""
    try:
        restic.check_repository(
            repository.location,
            repository.password,
            repository.env,
            ssh_key=repository.ssh_key,
            known_hosts=repository.known_hosts,
        )
        for subject, text, parse in (  # noqa: B007  the error names the subject
            ("invalid schedule: ", settings.schedule, cron.parse_cron),
            ("invalid time zone: ", settings.timezone, cron.parse_timezone),
            (
                "invalid retention policy: ",
                ",".join(f"{k}={v}" for k, v in settings.keep.items()),
                restic.parse_keep,
            ),
        ):
            if text:
                parse(text)
    except ValueError as error:
        raise InvalidArgument(f"{subject}{error}") from None
    if settings.freeze_timeout and not MIN_FREEZE_TIMEOUT <= settings.freeze_timeout <= MAX_FREEZE_TIMEOUT:
        raise InvalidArgument("invalid freeze timeout: use a duration from 100ms to 5m")
    if settings.command_timeout and not SECOND <= settings.command_timeout <= MAX_COMMAND_TIMEOUT:
        raise InvalidArgument("invalid command timeout: use a duration from 1s to 24h")
    if not -1 <= settings.verify_weeks <= restic.MAX_VERIFY_WEEKS:
        raise InvalidArgument(
            f"invalid number of weeks for the verification: use 1 to {restic.MAX_VERIFY_WEEKS}"
        )
    patterns = *settings.exclude, *settings.include
    valid = (0 < len(pattern) <= MAX_PATTERN_LENGTH and pattern.isprintable() for pattern in patterns)
    if len(patterns) > MAX_PATTERNS or not all(valid):
        raise InvalidArgument(
            f"invalid exclusion or inclusion: give up to {MAX_PATTERNS} volume names or patterns like cache-*"
        )
    if not all(pattern.startswith("/") and not pattern.endswith("/") for pattern in settings.include):
        raise InvalidArgument("invalid inclusion: give a bind mount's source, such as /srv/media")


def _configure(now: int, state: ClusterState, settings: SnapshotSettings | None) -> list[Change]:
    """Store the snapshot settings, and forget the known snapshots if the repository has changed."""
    cluster = require_cluster(state)
    old = settings_of(state)
    if settings is not None:
        check_settings(settings)
    if (built_in := cluster.built_in) is not None:
        in_use = settings is not None and settings.repository.is_built_in
        retired_at = 0 if in_use else built_in.retired_at or now
        cluster = replace(cluster, built_in=replace(built_in, retired_at=retired_at))
    changes: list[Change] = [Put(replace(cluster, snapshots=settings), "snapshot settings")]
    if settings is None or old is None or old.repository.location != settings.repository.location:
        for item in state.snapshots:
            if not item.local_keys or (settings is None and not item.is_of_replaced_data):
                changes.append(Delete("snapshot", item.id, "another repository"))
            elif settings is None:
                changes.append(Put(replace(item, state="failed", retention=""), "it stays on its node"))
    return changes


def _admit_start(now: int, state: ClusterState, command: c.StartSnapshot) -> Admitted:
    """Queue a snapshot or a verification, or return the ID of an equivalent one that is queued.

    A request never joins a running snapshot, which has older data than the caller expects.
    """
    snapshot = command.snapshot
    if snapshot.copy and snapshot.scope:
        run = uploads.of_copies(state, snapshot.id, snapshot.scope, snapshot.copy, now)
        return [Put(run, "replaced data stays on its node")], c.Result(id=run.id)
    if (settings := settings_of(state)) is None:
        raise FailedPrecondition(NOT_CONFIGURED)
    if settings.suspended and not snapshot.verify and not snapshot.precedes_release:
        raise FailedPrecondition(SUSPENDED)
    if snapshot.scope is not None:
        snapshot, warnings = scopes.narrowed(state, settings, snapshot)
        changes: list[Change] = []
        if snapshot.keys and snapshot.id not in state.snapshots:
            changes.append(Put(replace(snapshot, copy=now if snapshot.precedes_release else 0), "requested"))
        return changes, c.Result(id=snapshot.id if snapshot.keys else "", warnings=tuple(warnings))
    for other in history(state):
        reads_a_part = other.verify and other.scheduled
        is_alike = other.verify == snapshot.verify and not reads_a_part
        if other.state == "queued" and is_alike and not snapshot.scheduled:
            return [], c.Result(id=other.id)
    return [Put(snapshot, "requested")], c.Result(id=snapshot.id)


def _record(state: ClusterState, snapshot: Snapshot) -> list[Change]:
    if (stored := state.snapshots.get(snapshot.id)) is None:
        raise NotFound(f"snapshot {snapshot.id} was cancelled")
    snapshot = replace(snapshot, created_at=stored.created_at)
    # The driver's progress reports do not include `copied_at`, so keep the stored value.
    if stored.copied_at and not snapshot.copied_at:
        snapshot = replace(snapshot, copied_at=stored.copied_at, volumes=snapshot.volumes or stored.volumes)
    changes: list[Change] = [Put(one, one.state) for one in uploads.split(snapshot)]
    if not snapshot.ended:
        return changes
    runs = [snapshot if item.id == snapshot.id else item for item in history(state, scoped=True)]
    sorts = {
        (one.verify, one.scheduled, not one.scope, one.state, bool(one.restic_id), one.retention): one.id
        for one in runs
    }
    kept = {*sorts.values(), *(one.id for one in runs[-HISTORY_LENGTH:])}
    is_whole = bool(snapshot.restic_id) and not snapshot.scope
    for other in runs:
        if other.id == snapshot.id or not other.ended or other.local_keys:
            continue
        if other.id not in kept:
            changes.append(Delete("snapshot", other.id, "history"))
        elif other.volumes and other.created_at <= snapshot.created_at and is_whole and not other.scope:
            changes.append(Put(replace(other, volumes=()), "superseded"))
    return changes


COMMANDS = (
    Declaration(c.ConfigureSnapshots, _admit_configure),
    Declaration(c.StartSnapshot, _admit_start, Permission.OWN_DATA, audit=ROUTINE),
    Declaration(c.RecordSnapshot, _admit_record, audit=ROUTINE),
    Declaration(c.PlaceSnapshots, _admit_place, audit=ROUTINE),
)
