"""Decoding of the Engine's container statistics, for cgroup v1 and v2."""

from collections.abc import Mapping
from typing import Any

from swarmpy.model.streams.usage import Counters
from swarmpy.model.syntax.timestamps import parse_timestamp


def counters_from_stats(stats: Mapping[str, Any]) -> Counters | None:
    """Convert a reply to GET /containers/ID/stats. A container that does not run has no CPU time: None."""
    cpu_time = ((stats.get("cpu_stats") or {}).get("cpu_usage") or {}).get("total_usage")
    if not cpu_time:
        return None
    memory = stats.get("memory_stats") or {}  # empty if the kernel's memory controller is disabled
    details = memory.get("stats") or {}
    used = int(memory.get("usage", 0))
    # cgroup v1 has both keys, and only the first includes child groups.
    inactive = int(details.get("total_inactive_file", details.get("inactive_file", 0)))
    # tmpfs and shared memory count as neither kind of file.
    active = int(details.get("total_active_file", details.get("active_file", 0)))
    interfaces = (stats.get("networks") or {}).values()
    return Counters(
        at=parse_timestamp(stats["read"]),
        cpu_time=int(cpu_time),
        memory_bytes=used - inactive if inactive < used else used,
        network_rx_bytes=sum(int(item.get("rx_bytes", 0)) for item in interfaces),
        network_tx_bytes=sum(int(item.get("tx_bytes", 0)) for item in interfaces),
        pids=int((stats.get("pids_stats") or {}).get("current", 0)),
        cache_bytes=active + int(details.get("slab_reclaimable", 0)),
    )
