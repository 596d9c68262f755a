"""What a leader that begins knows of the others' silence, and to whom one that ends hands over."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.ports import NoQuorumError, UnreadableEntryError
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import VirtualLoop, run_virtual


async def each_has_led() -> tuple[Cluster, RaftLog]:
    """Three members that all heard each other once; the last one leads."""
    cluster = await Cluster("abc").boot()
    leader = await cluster.wait_leader()
    await cluster.settle()
    for _ in range(2):
        for name in "abc":
            if name != leader.self_id:
                await leader.transfer_leadership(name)
                leader = await cluster.wait_leader(besides=leader.self_id)
                await cluster.settle()
    return cluster, leader


def test_the_silence_of_those_who_only_followed_begins_with_the_term() -> None:
    """Followers do not speak to each other: a new leader took a healthy manager that had not answered yet for
    one that was lost long ago, and its containers were replaced."""

    async def main() -> None:
        cluster, first = await each_has_led()
        second, third = (name for name in "abc" if name != first.self_id)
        await asyncio.sleep(60)
        await cluster.kill(third)
        await first.transfer_leadership(second)
        silence = cluster.logs[second].status().since_last_contact
        assert silence[third] < 0.5
        await asyncio.sleep(3)
        assert 3 <= cluster.logs[second].status().since_last_contact[third] < 4

    run_virtual(main())


def test_managers_that_all_stood_still_take_nobody_for_lost() -> None:
    """Virtual machines that were paused together: the leader before was not silent for all that time."""

    async def main() -> None:
        cluster, first = await each_has_led()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        await asyncio.sleep(0.03)
        loop.jump(3600)
        cluster.net.cut({first.self_id}, set("abc"))  # it is the last to wake up
        second = await cluster.wait_leader(besides=first.self_id)
        assert 2 < second.status().since_last_contact[first.self_id] < 4.5

    run_virtual(main())


def test_leadership_is_offered_to_another_one_after_it_was_not_taken() -> None:
    """A manager that was forgotten in an upgrade never leads, and was asked again and again."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await cluster.settle()
        forgotten = max(name for name in "abc" if name != leader.self_id)

        def apply(index: int, entry: bytes) -> Any:
            raise UnreadableEntryError(f"{index} is of another version: {entry!r}")

        cluster.machines[forgotten].apply = apply  # type: ignore[method-assign]
        await leader.propose(b"new")
        await asyncio.sleep(2)
        with pytest.raises(NoQuorumError, match=f"{forgotten} did not take over"):
            await leader.transfer_leadership()
        await leader.transfer_leadership()
        assert (await cluster.wait_leader(besides=leader.self_id)).self_id != forgotten

    run_virtual(main())
