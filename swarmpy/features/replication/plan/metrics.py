"""The leader's metrics of replicated volumes."""

from collections.abc import Iterator

from swarmpy.plan.rules import Gauge
from swarmpy.plan.volumes.replica_notes import is_current
from swarmpy.state.cluster_state import ClusterState


def volume_gauges(_wall: int, state: ClusterState) -> Iterator[Gauge]:
    """Yield the gauges of each replicated volume and of its copies, if there is any."""
    volumes = [({"volume": item.name}, item) for item in state.replicated_volumes if item.is_active]
    if not volumes:
        return
    copies = [
        (labels | {"node": copy.node_name, "node_id": copy.node_id}, item, copy)
        for labels, item in volumes
        for copy in item.copies
    ]
    sizes = [(labels, item.capacity) for labels, item in volumes]
    used = [(labels, item.used_percent / 100) for labels, item in volumes]
    current = [(labels, is_current(state, item, copy)) for labels, item, copy in copies]
    primary = [(labels, copy is item.copies[0]) for labels, item, copy in copies]
    syncing = [(labels, copy.progress / 100) for labels, _, copy in copies if copy.state == "syncing"]
    yield Gauge("replicated_volume_size_bytes", "The size of a replicated volume.", sizes)
    yield Gauge("replicated_volume_used_ratio", "The part of its file system that is in use.", used)
    yield Gauge("replicated_volume_copy_current", "Whether a copy is current and its node is up.", current)
    yield Gauge("replicated_volume_copy_primary", "Whether a copy is the primary.", primary)
    yield Gauge("replicated_volume_copy_resync_ratio", "The part of a running resync that is done.", syncing)
