"""Batches the wake-ups of sessions for changes on other nodes, so that they share a table update."""

import asyncio
from collections.abc import Callable, Sequence, Set

from swarmpy.plan.network import waves
from swarmpy.plan.network.waves import Urgency
from swarmpy.plan.types import TaskChange
from swarmpy.state.cluster_state import ClusterState

INTERVAL_PER_NODE = 0.01
"""Seconds between wake-ups for each node that is woken, because a wake-up costs in proportion to them."""
MAX_INTERVAL = 0.5
LOW_DELAY_PER_NODE, MAX_LOW_DELAY = 0.05, 2.0
"""The same for the seconds that a change of low urgency waits for others."""


class WakeUpBatcher:
    """Wakes nodes at once after a quiet interval, and otherwise when the interval ends."""

    def __init__(self, wake: Callable[[Set[str]], None]) -> None:
        self._wake = wake
        self._waiting: set[str] = set()
        self._unsent: set[str] = set()
        """The tasks that the waiting nodes have yet to learn of."""
        self._quiet_at = float("-inf")
        """When the interval after the last wake-up ends, on the event loop's clock."""
        self._timer: asyncio.TimerHandle | None = None

    def add(
        self, nodes: Set[str], before: ClusterState, after: ClusterState, changes: Sequence[TaskChange]
    ) -> None:
        """Wake these nodes as soon as a commit with these `changes` of tasks requires."""
        self._waiting |= nodes
        if not self._waiting:
            return
        self._unsent |= waves.new_endpoints(changes)
        loop = asyncio.get_running_loop()
        due = now = loop.time()
        match waves.urgency(before, after, changes, self._unsent):
            case Urgency.NORMAL:
                due = self._quiet_at
            case Urgency.LOW:
                due = now + min(MAX_LOW_DELAY, LOW_DELAY_PER_NODE * len(self._waiting))
        if due <= now:
            self._flush()
        elif self._timer is None or due < self._timer.when():
            self.cancel()
            self._timer = loop.call_at(due, self._flush)

    def delay(self) -> float:
        """Return the seconds until the waiting nodes are woken at the latest."""
        return max(0.0, self._timer.when() - asyncio.get_running_loop().time()) if self._timer else 0.0

    def discard(self, node_id: str) -> None:
        """Forget a node that is getting its update now."""
        self._waiting.discard(node_id)

    def cancel(self) -> None:
        """Stop the timer."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _flush(self) -> None:
        self.cancel()
        nodes = self._waiting
        self._quiet_at = asyncio.get_running_loop().time() + min(MAX_INTERVAL, INTERVAL_PER_NODE * len(nodes))
        self._waiting = set()
        self._unsent = set()
        self._wake(nodes)
