"""What others changed in the node's kernel, and was mended: kept for a while, so that somebody can be told.

What belongs here: seeing that something is not as it was left, and remembering it. What does not: mending it
(reconciler.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Awaitable, Callable

from swarmpy.model.diagnostics import RepairRecord
from swarmpy.ports import NetworkError

logger = logging.getLogger(__name__)

MAX_ENTRIES = 50
RETENTION = 600.0
"""Seconds for which it is told."""


class DriftLog:
    """See the file's charter."""

    def __init__(self) -> None:
        self._entries: deque[tuple[float, str, str]] = deque(maxlen=MAX_ENTRIES)
        self._suspected: dict[str, str] = {}

    def record(self, network_id: str, description: str) -> None:
        """It was found, and is being mended."""
        logger.info("%s%s: mended", f"network {network_id}: " if network_id else "", description)
        self._entries.append((asyncio.get_running_loop().time(), network_id, description))

    def suspect(self, path: str, description: str) -> None:
        """It was found at a place that may just be going away: told once it is mended there."""
        if len(self._suspected) >= MAX_ENTRIES:
            self._suspected.pop(next(iter(self._suspected)))
        self._suspected[path] = description

    def confirm_repaired(self, path: str) -> None:
        """All is well at the place."""
        if description := self._suspected.pop(path, ""):
            self.record("", description)

    def recent(self) -> tuple[RepairRecord, ...]:
        """What was found lately, newest first."""
        now = asyncio.get_running_loop().time()
        return tuple(
            RepairRecord(network, description, now - at)
            for at, network, description in reversed(self._entries)
            if now - at <= RETENTION
        )


async def fingerprint_matches(observe: Callable[[], Awaitable[str]], expected: str) -> bool:
    """Whether the kernel holds what it should. It is asked twice: a look may fall into somebody's change."""
    for _ in range(2):
        try:
            if await observe() == expected:
                return True
        except NetworkError:
            continue
    return False
