"""Resource usage of tasks: the stream kind that reads it from a node, and the samples derived from that.

The manager sends a `UsageRequest` as the stream's parameters and gets a `UsageReply`. Each further message
that it sends is another request. Agents report only counters and keep nothing; the manager computes rates.
"""

from typing import Annotated

import msgspec

from swarmpy.model.calls import NodeCall

Count = Annotated[int, msgspec.Meta(ge=0, le=(1 << 63) - 1)]


class Counters(msgspec.Struct, frozen=True, kw_only=True):
    """A container's cgroup and interface counters. `at` is the node's time of reading, in ns.

    `cpu_time` (ns) and the network bytes are totals since its start. `memory_bytes` excludes the inactive
    file cache, which the kernel reclaims first.
    """

    at: Count
    cpu_time: Count = 0
    memory_bytes: Count = 0
    network_rx_bytes: Count = 0
    network_tx_bytes: Count = 0
    pids: Count = 0
    cache_bytes: Count = 0
    """The part of `memory_bytes` that the kernel can also reclaim."""


class UsageRequest(msgspec.Struct, frozen=True, kw_only=True):
    """Selects tasks by ID."""

    tasks: tuple[str, ...] = ()


class UsageReply(msgspec.Struct, frozen=True, kw_only=True):
    """Counters by task ID. Tasks that do not run are left out; `problem` says why others are."""

    tasks: dict[str, Counters] = {}
    problem: str = ""


READ = NodeCall("usage.read", UsageRequest, UsageReply, timeout=2.0)
"""The timeout is for the node to connect. The manager extends it for each reply."""


class Sample(msgspec.Struct, frozen=True):
    """A task's counters, and the CPU cores that it used on average since an earlier reading."""

    counters: Counters
    cores: float


class Usage(msgspec.Struct, frozen=True):
    """Samples by task ID, and by node ID the reason why some or all of a node's samples are missing."""

    samples: dict[str, Sample] = {}
    missing: dict[str, str] = {}
