"""Measures for how long a starting task has done no work (see `plan.agent.tasks.migration`).

Nothing is persisted, so after a restart of the daemon the time begins again.
"""

import asyncio
from collections.abc import Iterable
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.agent.tasks.readiness import ProcessKey
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Activity, Sockets

MIN_INTERVAL = 5.0
"""Seconds between two readings of one container."""
MIN_CPU_SECONDS = 0.5
"""Less than this is not work: a server that hangs still runs its timers, and answers its probes."""


class _Reading(NamedTuple):
    at: float
    """The event loop's time."""
    totals: Activity | None


class ActivityMonitor:
    """Takes its readings along with the worker's container listings."""

    def __init__(self, sockets: Sockets) -> None:
        self._sockets = sockets
        self._idle: dict[ProcessKey, list[_Reading]] = {}
        """Each process's latest reading, and before it those since which it has not worked."""

    async def update(self, containers: Iterable[Container]) -> None:
        """Read those of the containers that are due, and forget all others."""
        now = asyncio.get_running_loop().time()
        keys = [(one.id, one.pid) for one in containers if one.alive and one.pid]
        self._idle = {key: self._idle.get(key, []) for key in keys}
        for (_, pid), readings in self._idle.items():
            if not readings or now - readings[-1].at >= MIN_INTERVAL:
                totals = await self._sockets.activity(pid)
                readings[:] = [one for one in readings if not _has_worked(one.totals, totals)]
                readings.append(_Reading(now, totals))

    def annotate(self, container: Container) -> Container:
        """Return the container with its idle time up to the last reading."""
        readings = self._idle.get((container.id, container.pid))
        return replace(container, idle_for=readings[-1].at - readings[0].at) if readings else container


def _has_worked(before: Activity | None, after: Activity | None) -> bool:
    """Compare two readings. A task that cannot be read is assumed to work."""
    if before is None or after is None:
        return True
    # The totals fall if a process ends that nothing has waited for.
    used = abs(after.cpu_seconds - before.cpu_seconds)
    return used >= MIN_CPU_SECONDS or after.disk_bytes != before.disk_bytes
