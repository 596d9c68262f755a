"""Managers redial each other indefinitely, with backoff."""

import asyncio
from collections import Counter
from typing import Any

import pytest

from swarmpy.ports import RaftMember
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import FakeTransport, run_virtual


def test_stopped_member_is_dialed_about_once_a_second(monkeypatch: pytest.MonkeyPatch) -> None:
    """A channel that is accepted and then closed would count as a success and reset the backoff."""
    dialled: Counter[str] = Counter()
    dial = FakeTransport.open

    async def count(self: FakeTransport, address: str, *args: Any, **more: Any) -> Any:
        dialled[address] += 1
        return await dial(self, address, *args, **more)

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"x")
        await cluster.settle()
        log = cluster.logs["c"]
        await log.stop()
        await asyncio.sleep(5)
        monkeypatch.setattr(FakeTransport, "open", count)
        await asyncio.sleep(20)
        assert 20 < dialled["c:2377"] < 60, "by two members"
        for name in "ab":
            assert cluster.logs[name].status().since_last_contact["c"] < 5, "its machine is there"
        await log.start()
        await cluster.settle()

    run_virtual(main())


def test_links_of_removed_members_are_dropped() -> None:
    """Each promotion uses a new member ID, so links and their tasks would accumulate."""

    async def main() -> None:
        cluster = await Cluster("a").boot()
        leader = await cluster.wait_leader()
        for name in "bcdefg":
            await cluster.start(name)
            await leader.add_member(RaftMember(name, f"{name}:2377"))
            await leader.remove_member(name)
            await cluster.kill(name)
        await asyncio.sleep(5)
        driver: Any = leader._driver
        assert len(driver.transport._links) <= 1, "the last one may be there until the members change again"
        assert len([task for task in asyncio.all_tasks() if "Transport._send" in repr(task)]) <= 1

    run_virtual(main())
