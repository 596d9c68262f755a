"""Batches the wake-ups of sessions for changes on other nodes, so that they share a table update."""

import asyncio
from collections.abc import Callable, Set

INTERVAL_PER_NODE = 0.01
"""Seconds between wake-ups for each node that is woken, because a wake-up costs in proportion to them."""
MAX_INTERVAL = 0.5


class WakeUpBatcher:
    """Wakes nodes at once after a quiet interval, and otherwise when the interval ends."""

    def __init__(self, wake: Callable[[Set[str]], None]) -> None:
        self._wake = wake
        self._waiting: set[str] = set()
        self._timer: asyncio.TimerHandle | None = None

    def add(self, nodes: Set[str], *, is_urgent: bool) -> None:
        """Wake these nodes soon, or now if it is urgent."""
        self._waiting |= nodes
        if is_urgent or self._timer is None:
            self._flush()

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
        if nodes:
            self._waiting = set()
            interval = min(MAX_INTERVAL, INTERVAL_PER_NODE * len(nodes))
            self._timer = asyncio.get_running_loop().call_later(interval, self._flush)
            self._wake(nodes)
