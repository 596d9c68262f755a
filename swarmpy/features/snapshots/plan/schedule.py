"""What the leader does next about snapshots. Times are wall-clock ns."""

from __future__ import annotations

from swarmpy.model.labels.cron import Schedule, parse_cron
from swarmpy.model.objects import Snapshot, SnapshotSettings
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes.saved import history
from swarmpy.state.cluster_state import ClusterState

DEFAULT_SCHEDULE = "@daily"
DEFAULT_FREEZE_TIMEOUT = 10 * SECOND
DEFAULT_COMMAND_TIMEOUT = 1800 * SECOND
"""Short enough that a hung command makes no other volume overdue, if snapshots are hourly or rarer."""
MIN_GRACE, MAX_GRACE = 300 * SECOND, 3600 * SECOND
"""A scheduled snapshot has until the next is due to succeed, within these bounds."""


def settings_of(state: ClusterState) -> SnapshotSettings | None:
    """Return the settings, or None if snapshots are not configured."""
    return state.cluster.snapshots if state.cluster else None


def next_after(settings: SnapshotSettings, instant: int) -> int:
    """Return the first scheduled time after `instant`, or 0 if there is none."""
    if not settings.schedule:
        return 0
    return Schedule(parse_cron(settings.schedule), settings.timezone or "UTC").next_after(instant)


def due_at(now: int, state: ClusterState) -> int:
    """Return when the next scheduled snapshot is due, or 0. All that were missed are made up for by one."""
    settings = settings_of(state)
    if settings is None or settings.suspended:
        return 0
    scheduled = (item for item in state.snapshots if item.scheduled and not item.verify)
    begun = (settings.since, *(item.requested_at for item in scheduled))
    return next_after(settings, max((time for time in begun if time < now + MAX_GRACE), default=0))


def overdue_at(settings: SnapshotSettings, last_good: int) -> int:
    """Return when something whose last good snapshot is from `last_good` becomes overdue, or 0 for never."""
    due = next_after(settings, max(last_good, settings.since))
    return due and due + min(max(next_after(settings, due) - due, MIN_GRACE), MAX_GRACE)


def next_run(state: ClusterState) -> Snapshot | None:
    """Return the snapshot or verification to work on. They run one at a time, each with its retention."""
    return next((item for item in history(state) if not item.ended or item.retention == "pending"), None)
