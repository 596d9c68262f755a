"""The Prometheus metrics of snapshots."""

from collections.abc import Iterator

from swarmpy.model.specs import SECOND
from swarmpy.plan.rules import Gauge
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.snapshots.plan import status


def snapshot_gauges(now: int, state: ClusterState) -> Iterator[Gauge]:
    """Yield nothing unless snapshots are configured. `now` is the wall-clock time (ns)."""
    if state.cluster is None or state.cluster.snapshots is None:
        return
    complete = status.last_complete(state)
    last = status.latest(state)
    check = status.latest(state, verify=True)
    taken = complete.started_at / SECOND if complete else 0
    yield Gauge("snapshot_last_complete_timestamp_seconds", "When the last complete one began, or 0.", taken)
    yield Gauge("snapshot_failed", "Whether the last one failed or is partial.", bool(last and last.errors))
    yield Gauge("snapshot_overdue", "Whether a complete one is overdue.", status.is_overdue(now, state))
    yield Gauge("snapshot_verification_failed", "Whether the last one failed.", bool(check and check.errors))
    volumes = [
        ({"volume": name, "node_id": node_id, "node": item.entry.node_name}, item)
        for (name, node_id), item in status.protections(now, state).items()
        if not item.entry.retired
    ]
    times = ((labels, item.entry.taken_at / SECOND) for labels, item in volumes)
    behind = ((labels, item.health in ("failed", "overdue")) for labels, item in volumes)
    frozen = ((labels, item.entry.frozen_for / SECOND) for labels, item in volumes)
    yield Gauge("volume_last_snapshot_timestamp_seconds", "The time of its last good snapshot, or 0.", times)
    yield Gauge("volume_snapshot_behind", "Whether its latest snapshot failed or is overdue.", behind)
    yield Gauge("volume_snapshot_freeze_seconds", "How long its writers were last frozen.", frozen)
