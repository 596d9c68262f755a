"""Measures the memory of the nodes that may build, waits until one has enough, and books a build's share."""

import asyncio
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from swarmpy.features.git.plan import builders, memory
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.calls import Empty
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Node
from swarmpy.model.streams.disks import USAGE, NodeUsage
from swarmpy.streams.calls import call_node
from swarmpy.streams.fan_out import ask_each

POLL_INTERVAL = 5.0
_BEHIND_ANOTHER = "it is queued: another build may need the memory that the nodes can spare"


class BuildMemory:
    """The memory for one commit. All commits share `promised`, the limits of running builds by node ID."""

    def __init__(self, leader: LeaderContext, stack: str, promised: Counter[str]) -> None:
        self._leader = leader
        self._stack = stack
        self._promised = promised
        self._usages: dict[str, NodeUsage] = {}
        self._waited = 0.0
        self.waits_for = ""
        """Why the commit waits, or ""."""

    async def wait(self, nodes: Sequence[Node], demand: memory.Demand) -> list[Node]:
        """Return the nodes that can spare enough, the best first. Raises ClusterError if none will.

        The time behind another build does not count, since that has a timeout of its own.
        """
        while True:
            await self._measure(nodes)
            spares = {key: self.spare(key) for key in self._usages}
            if ranked := demand.rank(nodes, spares):
                self.waits_for = ""
                return ranked
            large_enough = [key for key, usage in self._usages.items() if demand.could_fit(usage)]
            is_hopeless = not large_enough and len(self._usages) == len(nodes)
            if any(self._promised[key] for key in large_enough):
                self.waits_for = _BEHIND_ANOTHER
            elif is_hopeless or self._waited >= memory.MAX_WAIT:
                raise demand.refusal(nodes, spares, self._stack)
            else:
                self.waits_for = demand.waiting()
                self._waited += POLL_INTERVAL
            await asyncio.sleep(POLL_INTERVAL)

    def spare(self, node_id: str) -> int:
        """Return what one of the nodes that `wait` has returned can give a build now."""
        return memory.spare(self._usages[node_id], self._promised[node_id])

    @contextmanager
    def booked(self, node_id: str, size: int) -> Iterator[None]:
        """Keep other builds from counting on this memory during the block."""
        self._promised[node_id] += size
        try:
            yield
        finally:
            self._promised[node_id] -= size

    async def _measure(self, nodes: Sequence[Node]) -> None:
        """Ask the available nodes. One that does not answer may be thrashing, and is left out."""
        self._usages = {}
        current = filter(None, (self._leader.state.nodes.get(node.id) for node in nodes))
        problems = await ask_each(filter(builders.is_available, current), self._ask)
        if not self._usages:
            reason = min(problems.values(), default="none is available")
            raise Unavailable(f"cannot read the memory of a node that can build: {reason}")

    async def _ask(self, node: Node) -> str:
        self._usages[node.id] = await call_node(self._leader.open_stream, node, USAGE, Empty())
        return ""
