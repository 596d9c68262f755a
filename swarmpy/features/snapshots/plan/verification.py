"""The weekly verification: when it is due, and which part of the repository it reads back.

The cluster's weeks are counted from its creation, and take the parts in turn. Times are wall-clock ns.
"""

from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.features.snapshots.plan.status import latest
from swarmpy.model.objects import Snapshot
from swarmpy.model.restic import DEFAULT_VERIFY_WEEKS
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes.saved import latest_stored
from swarmpy.state.cluster_state import ClusterState

RETRY_INTERVAL = 24 * 3600 * SECOND
WEEK = 7 * RETRY_INTERVAL


def due(now: int, state: ClusterState) -> int:
    """Return the `requested_at` of the verification that is due, or 0.

    No other part is read after a failure, because its success would hide the damage. A weekly verification
    is repeated each day with its old request time, and a full one only on request.
    """
    settings = settings_of(state)
    if settings is None or settings.suspended or settings.verify_weeks < 0 or latest_stored(state) is None:
        return 0
    if any(run.verify and not run.ended for run in state.snapshots):
        return 0
    last = latest(state, verify=True)
    if last is not None and last.errors:
        return last.requested_at if last.scheduled and abs(now - last.ended_at) >= RETRY_INTERVAL else 0
    since = last.requested_at if last else settings.since
    return now if _week(state, now) != _week(state, since) else 0


def part_of(state: ClusterState, run: Snapshot) -> tuple[int, int]:
    """Return which of how many parts of the data a verification reads."""
    if not run.scheduled or (settings := settings_of(state)) is None:
        return 1, 1
    parts = settings.verify_weeks if settings.verify_weeks > 0 else DEFAULT_VERIFY_WEEKS
    return _week(state, run.requested_at) % parts + 1, parts


def _week(state: ClusterState, instant: int) -> int:
    return max(instant - (state.cluster.created_at if state.cluster else 0), 0) // WEEK
