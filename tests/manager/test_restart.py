"""A stopped Raft log is restarted until it succeeds."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from swarmpy.manager import manager
from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.ports import UnreadableEntryError
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import FakeClock, FakeEntropy, run_virtual


async def test_restart_retries_after_memory_or_thread_exhaustion(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manager, "LOG_RESTART_INTERVAL", 0.0)
    errors: list[BaseException] = [OSError("full"), MemoryError(), RuntimeError("can't start new thread")]

    async def start() -> None:
        if errors:
            raise errors.pop(0)

    async def stop() -> None:
        pass

    holder: Any = SimpleNamespace(_log=SimpleNamespace(start=start, stop=stop, outdated=False))
    await Manager._restart_log(cast("Manager", holder), "")
    assert not errors


def test_outdated_manager_recovers_from_full_disk() -> None:
    """A manager that cannot read an entry must resume storing and voting once disk space is freed."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await cluster.settle()
        name = next(item for item in "abc" if item != leader.self_id)
        log = cluster.logs[name]
        member = Manager(name, lambda: "x:1", log, Store(), log._rpc, FakeClock(), FakeEntropy(3))
        following = asyncio.create_task(member._follow_leadership())

        def apply(index: int, entry: bytes) -> Any:
            raise UnreadableEntryError(f"{index} is of another version: {entry!r}")

        cluster.machines[name].apply = apply  # type: ignore[method-assign]
        await leader.propose(b"new")
        await asyncio.sleep(5)
        assert log.outdated
        assert name in leader.status().reachable, "it stores and votes"
        starts = cluster.machines[name].loads
        await asyncio.sleep(60)
        assert cluster.machines[name].loads == starts, "to start it again would change nothing"
        cluster.disks[name].full = True
        await leader.propose(b"more")
        await asyncio.sleep(5)
        assert name not in leader.status().reachable
        assert "its disk is full" in str(log.failure)
        cluster.disks[name].full = False
        await asyncio.sleep(10)
        assert name in leader.status().reachable
        assert log.outdated
        following.cancel()

    run_virtual(main())
