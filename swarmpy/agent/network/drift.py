"""Drift detection, and a bounded log of recent repairs for diagnostics."""

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from swarmpy.model.network.diagnostics import RepairRecord
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

MAX_ENTRIES = 50
RETENTION = 600.0
"""Seconds for which a repair is reported."""


class DriftLog:
    """Recent repairs of kernel state that was modified externally."""

    def __init__(self) -> None:
        self._entries: deque[tuple[float, str, str]] = deque(maxlen=MAX_ENTRIES)
        self._suspected: dict[str, str] = {}
        self.total = 0
        """Number of repairs since the agent started."""

    def record(self, network_id: str, description: str) -> None:
        """Log and record a repair. `network_id` is "" if no single network is affected."""
        logger.info(
            "network drift repaired: network=%s drift=%s",
            network_id or "-",
            description,
        )
        self.total += 1
        self._entries.append((asyncio.get_running_loop().time(), network_id, description))

    def suspect(self, path: str, description: str) -> None:
        """Note drift in a namespace that may be going away. It is recorded only once it is repaired."""
        if len(self._suspected) >= MAX_ENTRIES:
            self._suspected.pop(next(iter(self._suspected)))
        self._suspected[path] = description

    def confirm_repaired(self, path: str) -> None:
        """Record the suspected drift, if any, of a namespace that has been reprogrammed."""
        if description := self._suspected.pop(path, ""):
            self.record("", description)

    def recent(self) -> tuple[RepairRecord, ...]:
        """Return the repairs of the last `RETENTION` seconds, newest first."""
        now = asyncio.get_running_loop().time()
        return tuple(
            RepairRecord(network, description, now - at)
            for at, network, description in reversed(self._entries)
            if now - at <= RETENTION
        )


async def fingerprint_matches(observe: Callable[[], Awaitable[str]], expected: str) -> bool:
    """Return whether `observe` yields `expected`. Tries twice, because a read can race with an update."""
    for _ in range(2):
        try:
            if await observe() == expected:
                return True
        except NetworkError:
            continue
    return False
