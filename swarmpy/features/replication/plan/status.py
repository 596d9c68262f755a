"""The part of the nodes' reports that is stored: what users see, and what later decisions wait for."""

from msgspec.structs import replace

from swarmpy.features.replication.plan import placement
from swarmpy.features.replication.plan.situation import Situation
from swarmpy.model.drbd import Connection, DiskState
from swarmpy.model.objects import Replica, ReplicaState, ReplicatedVolume
from swarmpy.model.objects.replicas import DAMAGED
from swarmpy.model.streams.replicas import CopyReport
from swarmpy.plan.volumes.replicas import successor

PROGRESS_STEP = 5
"""Percentage points of a resync for each Raft entry."""
MAX_ERROR_LENGTH = 500


def updated(it: Situation) -> ReplicatedVolume:
    """Return the volume with its status brought up to date. That begins no epoch."""
    volume = it.volume
    discarded = tuple(copy for copy in volume.discarded if not _is_gone(it, copy))
    if volume.phase == "retired":
        kept = tuple(copy for copy in volume.copies if copy.node_id in it.state.nodes)
        return replace(volume, copies=kept, discarded=discarded)
    copies = tuple(_with_absence(it, _as_reported(it, copy)) for copy in volume.copies)
    volume = replace(volume, copies=copies, discarded=discarded)
    if not copies or (report := it.report(it.primary)) is None:
        return volume
    device = report.device
    # Without a successor, a read-only primary still serves as the source of a new copy.
    if device is None or not device.mounted or (report.write_error and successor(it.state, volume)):
        return replace(volume, serving=False)
    total = device.used + device.available
    is_settled = volume.phase == "replicated" and len(copies) > 1 and not copies[1].away_since
    is_settled = is_settled and not volume.step and it.may_retry and not placement.must_leave(it)
    return replace(
        volume,
        serving=True,
        forced=False,
        capacity=device.size,
        used_percent=100 * device.used // total if total else volume.used_percent,
        error="" if is_settled else volume.error,
    )


def _is_gone(it: Situation, copy: Replica) -> bool:
    report = it.report(copy)
    return copy.node_id not in it.state.nodes or (report is not None and report.device is None)


def _as_reported(it: Situation, copy: Replica) -> Replica:
    if (report := it.report(copy)) is None:
        return copy
    device, state = report.device, _state(it, copy, report)
    error = report.error
    if report.write_error:
        error = f"a test write failed: {report.write_error}"
    if device is not None and device.damaged:
        error = f"{DAMAGED}; {error}" if error else DAMAGED
    copy = replace(copy, state=state, error=error[:MAX_ERROR_LENGTH], progress=0)
    if device is None:
        return replace(copy, incomplete=True, reserved=0)
    if device.disk is not DiskState.DISKLESS:
        copy = replace(copy, incomplete=device.disk is DiskState.INCONSISTENT)
    if state == "syncing" and device.reserved:
        done = max(0, 100 - 100 * device.out_of_sync // device.reserved)
        copy = replace(copy, progress=min(done, 99) // PROGRESS_STEP * PROGRESS_STEP)
    return replace(copy, reserved=device.reserved)


def _state(it: Situation, copy: Replica, report: CopyReport) -> ReplicaState:
    device, is_primary = report.device, copy.id == it.primary.id
    if device is not None and device.connection is Connection.SYNC_TARGET:
        return "syncing"
    if (device is not None and device.failed) or (is_primary and report.unusable and it.volume.is_active):
        return "failed"
    if device is not None and device.unverified and [one.current for one in it.volume.copies] == [True, True]:
        return "unverified"
    return "" if is_primary or (device is not None and device.connected) else "connecting"


def _with_absence(it: Situation, copy: Replica) -> Replica:
    node = it.node(copy)
    is_useful = node is not None and (copy.current or copy.state == "syncing")
    if node is not None and is_useful:
        is_useful = not placement.unsuitable(it.state, placement.tasks_of(it.state, it.volume.name), node)
    return replace(copy, away_since=0 if is_useful or copy.id == it.primary.id else copy.away_since or it.now)
