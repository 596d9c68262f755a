"""Decoding of the Engine's container statistics."""

from typing import Any

import pytest

from swarmpy.adapters.docker.usage import counters_from_stats
from swarmpy.model.streams.usage import Counters

STATS = {
    "read": "1970-01-01T00:00:01.5Z",
    "cpu_stats": {"cpu_usage": {"total_usage": 42}},
    "pids_stats": {"current": 3},
    "networks": {"eth0": {"rx_bytes": 1, "tx_bytes": 2}, "eth1": {"rx_bytes": 10, "tx_bytes": 20}},
}


@pytest.mark.parametrize(
    ("memory", "expected"),
    [
        pytest.param({"usage": 100, "stats": {"total_inactive_file": 30, "inactive_file": 5}}, 70, id="v1"),
        pytest.param({"usage": 100, "stats": {"inactive_file": 40, "file": 60}}, 60, id="v2"),
        pytest.param({"usage": 100, "stats": {"inactive_file": 120}}, 100, id="read at different times"),
        pytest.param({}, 0, id="no memory controller"),
    ],
)
def test_memory_excludes_the_inactive_file_cache(memory: dict[str, Any], expected: int) -> None:
    assert counters_from_stats(STATS | {"memory_stats": memory}) == Counters(
        at=1_500_000_000, cpu_time=42, memory_bytes=expected, network_rx_bytes=11, network_tx_bytes=22, pids=3
    )


@pytest.mark.parametrize(
    "details",
    [
        pytest.param(
            {"total_inactive_file": 30, "total_active_file": 40, "active_file": 5, "cache": 90}, id="v1"
        ),
        pytest.param({"inactive_file": 30, "active_file": 35, "slab_reclaimable": 5, "shmem": 20}, id="v2"),
    ],
)
def test_the_remaining_cache_is_reported_without_shared_memory(details: dict[str, int]) -> None:
    counters = counters_from_stats(STATS | {"memory_stats": {"usage": 100, "stats": details}})
    assert counters is not None
    assert (counters.memory_bytes, counters.cache_bytes) == (70, 40)
