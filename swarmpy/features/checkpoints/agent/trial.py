"""The time in which a new version runs on copied data, and no client is known to have reached it."""

import asyncio

from swarmpy.features.checkpoints.port import AccessMonitor

POLL_INTERVAL = 1.0
"""Seconds between checks. The Engine remembers only its latest events."""
UNWATCHED = "the node's daemon has not watched the new version all the time"


class Trial:
    """Lives in memory only. A daemon that has restarted has none, and so puts nothing back unasked."""

    def __init__(self, service_id: str, monitor: AccessMonitor) -> None:
        self.service_id = service_id
        self.monitor = monitor
        self.exposure = ""
        """How a client may have reached the data. Once set, it stays."""
        self._lock = asyncio.Lock()

    async def check(self, *, final: bool) -> str:
        """Bring `exposure` up to date, and return it."""
        async with self._lock:
            if not self.exposure:
                self.expose(await self.monitor.check(final=final))
            if self.exposure:
                await self.monitor.close()
            return self.exposure

    def expose(self, reason: str) -> None:
        """Record a way to the data, unless one is known already."""
        self.exposure = self.exposure or reason

    async def end(self) -> None:
        """Stop watching."""
        self.expose(UNWATCHED)
        await self.check(final=False)
