"""Raft member process with the manager's store as its state machine, used by raft_state.py.

python -m tests.bench.raft_store FOLDER NAME
"""

import asyncio
import struct
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import uvloop
from msgspec.structs import replace

from swarmpy.adapters.raft.driver import Driver
from swarmpy.manager.store import Store
from swarmpy.model import codec
from swarmpy.model.objects import Task
from swarmpy.state.changes import Batch, Put
from tests.bench.raft_members import Child

SAMPLE_INTERVAL = 0.005
"""Sampling interval for event loop stalls, in seconds."""
WRITE_INTERVAL = 0.05
"""Interval between small writes, in seconds."""
LARGE_BATCH = 1000
"""Tasks changed by a large write, matching a manager's largest batch."""


def entries(path: Path) -> Iterator[bytes]:
    """Yield the entries that raft_state.py wrote for `do_fill`."""
    data, at = path.read_bytes(), 0
    while at < len(data):
        (size,) = struct.unpack_from(">I", data, at)
        yield data[at + 4 : at + 4 + size]
        at += 4 + size


class Stalls:
    """Tracks the longest event loop stall and the most CPU time used during a stall.

    On a shared host, only the CPU time is attributable to this process.
    """

    def __init__(self) -> None:
        self.longest = self.busiest = 0.0

    async def watch(self) -> None:
        while True:
            before, used = time.monotonic(), time.process_time()
            await asyncio.sleep(SAMPLE_INTERVAL)
            stall = time.monotonic() - before - SAMPLE_INTERVAL
            self.longest = max(self.longest, stall)
            self.busiest = max(self.busiest, min(stall, time.process_time() - used))

    def take(self) -> dict[str, float]:
        """Return and reset the maxima, in seconds."""
        found = {"stall": self.longest, "busy": self.busiest}
        self.longest = self.busiest = 0.0
        return found


class StoreChild(Child):
    """A Raft member with a cluster store. Method do_X handles command X. Times are in seconds."""

    def __init__(self, folder: Path, name: str) -> None:
        self.store = Store()
        super().__init__(folder, name, self.store)
        self._writing: asyncio.Task[list[float]] | None = None
        self._enough = asyncio.Event()
        self._turn = 0
        self._one = asyncio.Lock()
        self.stalls = Stalls()

    async def run(self) -> None:
        watching = asyncio.create_task(self.stalls.watch())
        await super().run()
        watching.cancel()

    @property
    def driver(self) -> Driver:
        assert self.log._driver is not None
        return self.log._driver

    async def _change(self, count: int) -> float:
        """Commit a batch that changes `count` tasks and return its latency. Batches are serialized, as in the
        manager.
        """
        async with self._one:
            return await self._changed(count)

    async def _changed(self, count: int) -> float:
        state = self.store.state
        keys = list(state.tasks.rows)
        self._turn += count
        chosen: list[Task] = [state.tasks[keys[(self._turn + at) % len(keys)]] for at in range(count)]
        puts = [
            Put(replace(item, status=replace(item.status, message=f"turn {self._turn}"))) for item in chosen
        ]
        batch = codec.encode(Batch(based_on=state.version, at=state.at, changes=tuple(puts)))
        start = time.monotonic()
        _, accepted = await self.log.propose(batch)
        assert accepted
        return time.monotonic() - start

    async def do_fill(self, path: str) -> dict[str, Any]:
        """Commit the batches stored in `path`."""
        start, size = time.monotonic(), 0
        for entry in entries(Path(path)):
            size += len(entry)
            batch = replace(codec.decode(Batch, entry), based_on=self.store.state.version)
            _, accepted = await self.log.propose(codec.encode(batch))
            assert accepted
        return {"seconds": time.monotonic() - start, "bytes": size, "tasks": len(self.store.state.tasks)}

    async def do_stall(self) -> dict[str, float]:
        """Return the longest event loop stall since the last call."""
        return self.stalls.take()

    async def do_begin_writing(self) -> None:
        """Start committing small changes periodically."""
        self._enough.clear()
        self._writing = asyncio.create_task(self._write())

    async def _write(self) -> list[float]:
        took = []
        while not self._enough.is_set():
            took.append(await self._change(1))
            await asyncio.sleep(WRITE_INTERVAL)
        return took

    async def do_end_writing(self) -> list[float]:
        """Stop the periodic writes and return their latencies."""
        self._enough.set()
        assert self._writing is not None
        return await self._writing

    async def do_snapshot(self) -> dict[str, float]:
        """Commit large changes until a snapshot starts, then time it until it is stored."""
        log, before = self.driver.core.log, self.driver.core.log.snapshot_index
        while not self.driver._snapshotting and log.snapshot_index == before:
            await self._change(LARGE_BATCH)
        start = time.monotonic()
        self.stalls.take()
        while log.snapshot_index == before:
            await asyncio.sleep(SAMPLE_INTERVAL)
        took = time.monotonic() - start
        return {"seconds": took, **self.stalls.take()}

    async def do_caught_up(self, index: int) -> dict[str, float]:
        """Wait until `index` is applied and report the time since this member started."""
        await self.log.wait_applied(index, timeout=120)
        return {"seconds": time.monotonic() - self.begun, **self.stalls.take(),
                "tasks": len(self.store.state.tasks), "snapshot": self.driver.core.log.snapshot_index}  # fmt: skip


def main() -> None:
    directory, name = sys.argv[1:]
    uvloop.run(StoreChild(Path(directory), name).run())


if __name__ == "__main__":
    main()
