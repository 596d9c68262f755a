"""Whether the nodes that would take over tasks have the memory that those use now. Sizes are in bytes."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field

from swarmpy.model.objects import Task
from swarmpy.model.streams.disks import NodeUsage
from swarmpy.state.cluster_state import ClusterState

MAX_MARGIN = 256 << 20
"""A node needs a twentieth of its memory, up to this much, to keep its programs' code cached."""
MAX_NAMED = 3


@dataclass(frozen=True, slots=True)
class MemoryUse:
    """What was measured, by node ID and by task ID. Page cache is not use."""

    nodes: Mapping[str, NodeUsage] = field(default_factory=dict)
    tasks: Mapping[str, int] = field(default_factory=dict)


def shortages(
    state: ClusterState, use: MemoryUse, moves: Iterable[tuple[Task, str]]
) -> Iterator[tuple[str, str]]:
    """Yield the name of each node that would run out, with the figures.

    `moves` has the lost tasks, each with the ID of the node that would run its replacement.
    """
    arrivals: dict[str, Counter[str]] = defaultdict(Counter)
    for task, node_id in moves:
        if node_id in use.nodes and use.tasks.get(task.id):
            arrivals[node_id][state.services[task.service_id].name] += use.tasks[task.id]
    for node_id, services in arrivals.items():
        total = use.nodes[node_id].memory_total_bytes
        room = max(0, total - use.nodes[node_id].memory_used_bytes - min(total // 20, MAX_MARGIN))
        if services.total() > room:
            name = state.nodes[node_id].hostname
            largest = ", ".join(f"{key} {size >> 20:,} MiB" for key, size in services.most_common(MAX_NAMED))
            needed = f"tasks that use {services.total() >> 20:,} MiB ({largest})"
            yield name, f"{name} would get {needed}, and has room for {room >> 20:,} MiB"
