"""Keeps one process of `writeback` running for each mounted copy.

It is no thread, because a flush waits for as long as the copy is frozen. It ends with the daemon.
"""

import asyncio
import logging
import os
import sys
from pathlib import Path

from swarmpy.features.replication.adapter import programs, writeback
from swarmpy.features.replication.port import ReplicaError

logger = logging.getLogger(__name__)

_RESTART_DELAY = 5.0


class Flushers:
    """The processes, by the directory at which their file system is mounted."""

    def __init__(self) -> None:
        self._tasks: dict[Path, asyncio.Task[None]] = {}
        self._processes: dict[Path, asyncio.subprocess.Process] = {}
        self._results: dict[Path, asyncio.Future[int]] = {}
        """The errno of each test write that is awaited."""

    def start(self, root: Path) -> None:
        """Start flushing, unless that has been done."""
        if root not in self._tasks:
            self._tasks[root] = asyncio.create_task(self._keep_running(root), name="writeback")

    async def test_write(self, root: Path) -> None:
        """Have the process make a test write, or the next one if none runs. Raises OSError."""
        self._results[root] = asyncio.get_running_loop().create_future()
        self._request_write(root)
        if number := await self._results[root]:
            raise OSError(number, os.strerror(number))

    def _request_write(self, root: Path) -> None:
        process = self._processes.get(root)
        if root in self._results and process and process.stdin and not process.stdin.is_closing():
            process.stdin.write(b"\n")

    async def stop(self, root: Path) -> None:
        """Return once the process no longer keeps the file system busy."""
        await self._cancel(root)
        if process := self._processes.pop(root, None):
            await process.communicate()

    async def close(self) -> None:
        """Kill all processes. One whose copy is frozen exits later."""
        for root in list(self._tasks):
            await self._cancel(root)
        if exits := [asyncio.create_task(one.communicate()) for one in self._processes.values()]:
            self._processes.clear()
            for pending in (await asyncio.wait(exits, timeout=1))[1]:
                pending.cancel()

    async def _cancel(self, root: Path) -> None:
        if task := self._tasks.pop(root, None):
            task.cancel()
            await asyncio.wait([task])

    async def _keep_running(self, root: Path) -> None:
        while True:
            try:
                reason = await self._run(root)
            except (OSError, ReplicaError) as error:
                reason = str(error)
            logger.warning("cannot flush a replicated volume early: directory=%s error=%s", root, reason)
            await asyncio.sleep(_RESTART_DELAY)

    async def _run(self, root: Path) -> str:
        """Run the process, and return why it has ended."""
        command = (sys.executable, "-I", "-S", writeback.__file__, root)
        process = await programs.start("setpriv", "--pdeathsig", "KILL", *command, has_input=True)
        assert process.stdout is not None
        self._processes[root] = process
        try:
            self._request_write(root)
            async for line in process.stdout:
                if (result := self._results.pop(root, None)) and not result.done():
                    result.set_result(int(line))
            _, complaint = await process.communicate()
        finally:
            programs.kill(process)
        return (
            complaint.decode(errors="replace").strip().rpartition("\n")[2] or f"status {process.returncode}"
        )
