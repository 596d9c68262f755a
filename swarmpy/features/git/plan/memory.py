"""How much memory a build gets on a node, and which nodes have enough. Sizes are in bytes."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from swarmpy.features.git.plan import builders
from swarmpy.features.git.plan.dockerfile import BUILD_ELSEWHERE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Node
from swarmpy.model.streams.disks import NodeUsage

MIN_LIMIT = 64 << 20
"""No build starts with less, unless `--build-memory` is lower."""
OVERHEAD = 128 << 20
"""For buildx and the Engine's own part of a build, which no limit covers."""
MAX_RESERVE = 1 << 30
WORTHWHILE = 1.25
"""The factor by which a limit must be larger to justify another try, or a node without the stack's cache."""
MAX_WAIT = 180.0
"""Seconds that a build waits for memory."""


def reserve(usage: NodeUsage) -> int:
    """Return the available memory that builds leave to a node, for its page cache and its tasks' growth."""
    return min(OVERHEAD + usage.memory_total_bytes // 10, MAX_RESERVE)


def spare(usage: NodeUsage, promised: int = 0) -> int:
    """Return what a node can give a build, in whole MiB. `promised` is for the builds that it runs."""
    available = usage.memory_total_bytes - usage.memory_used_bytes
    return max(0, available - reserve(usage) - promised) >> 20 << 20


@dataclass(frozen=True, slots=True)
class Demand:
    """What a build asks for: at most `limit`, and more than the limit that its last try `exceeded`."""

    limit: int
    exceeded: int = 0

    @property
    def least(self) -> int:
        """The smallest limit that is worth a try."""
        return min(self.limit, max(MIN_LIMIT, int(self.exceeded * WORTHWHILE)))

    def rank(self, nodes: Sequence[Node], spares: Mapping[str, int]) -> list[Node]:
        """Return the nodes with enough, the best first. Similar ones keep their order, for the cache."""
        offers = {key: min(size, self.limit) for key, size in spares.items()}
        found = [node for node in nodes if offers.get(node.id, 0) >= self.least]
        ample = max((offers[node.id] for node in found), default=0) / WORTHWHILE
        return sorted(found, key=lambda node: (builders.is_impaired(node), -min(offers[node.id], ample)))

    def could_fit(self, usage: NodeUsage) -> bool:
        """Return whether the node would have enough if nothing else ran on it."""
        return usage.memory_total_bytes - reserve(usage) >= self.least

    def waiting(self) -> str:
        """Return the reason of a build that waits."""
        return (
            f"no node that can build has {self.least >> 20:,} MiB of memory to spare, and the commit "
            f"waits for up to {MAX_WAIT / 60:g} minutes"
        )

    def refusal(self, nodes: Sequence[Node], spares: Mapping[str, int], stack: str) -> FailedPrecondition:
        """Return the error of a build that fits on no node."""
        need = f"more than {self.exceeded >> 20:,}" if self.exceeded else f"at least {self.least >> 20:,}"
        best = sorted((node for node in nodes if node.id in spares), key=lambda node: -spares[node.id])
        listed = ", ".join(
            f"{node.hostname} {spares[node.id] >> 20:,} MiB" for node in best[: builders.MAX_NAMED]
        )
        return FailedPrecondition(
            f"the build needs {need} MiB of memory, and no node can spare enough ({listed}): free some, "
            f"or add a worker with more, and run 'swarmpy stack follow {stack}'; or {BUILD_ELSEWHERE}"
        )
