"""Keeps flushes away from DRBD, which never completes one without data that was in flight when it froze.

The kernel sends none to a device that is marked as write-through. Recent kernels drop that mark at each
attach, connection and resize.
"""

import asyncio
import logging
from pathlib import Path

from swarmpy.features.replication.adapter import programs
from swarmpy.features.replication.adapter.status import Status
from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Connection, DiskState

logger = logging.getLogger(__name__)


def _setting(minor: int) -> Path:
    return Path(f"/sys/block/drbd{minor}/queue/write_cache")


def _is_write_through(minor: int) -> bool:
    return _setting(minor).read_text().strip() == "write through"


async def mark(minor: int, *, write_through: bool) -> None:
    """Change a device's mark. That may wait for its requests, so it runs in a child process."""
    if _is_write_through(minor) != write_through:
        mode = "write through" if write_through else "write back"
        await programs.run("sh", "-c", 'echo "$1" >"$2"', "sh", mode, _setting(minor))


def _may_hold_requests(status: Status) -> bool:
    """Return whether DRBD may be holding back I/O requests.

    A change that waits for requests would keep DRBD from reconnecting.
    """
    is_negotiating = status.connection is Connection.CONNECTING or status.peer_disk is DiskState.CONSISTENT
    return status.frozen or is_negotiating


class Marks:
    """Restores the marks that the kernel has dropped."""

    def __init__(self) -> None:
        self._tasks: dict[int, asyncio.Task[None]] = {}

    async def restore(self, minors: dict[int, Status]) -> None:
        """Mark devices whose backing files are synchronous. Wait only briefly."""
        self._tasks = {minor: task for minor, task in self._tasks.items() if not task.done()}
        started = {
            minor: asyncio.create_task(self._restore(minor), name="write-cache")
            for minor, status in minors.items()
            if minor not in self._tasks and not _may_hold_requests(status)
        }
        self._tasks |= started
        if started:
            await asyncio.wait(started.values(), timeout=1)

    async def close(self) -> None:
        """Cancel the changes that still wait."""
        for task in self._tasks.values():
            task.cancel()
        await asyncio.gather(*self._tasks.values(), return_exceptions=True)

    async def _restore(self, minor: int) -> None:
        try:
            await mark(minor, write_through=True)
        except (OSError, ReplicaError) as error:
            logger.warning("cannot mark a DRBD device as write-through: minor=%d error=%s", minor, error)
