"""A new leader's last-contact times, and the choice of a leadership transfer target."""

import asyncio
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.ports import NoQuorumError, UnreadableEntryError
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import VirtualLoop, run_virtual


async def each_has_led() -> tuple[Cluster, RaftLog]:
    """Return three members that have each led once, and the current leader."""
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


def test_followers_last_contact_resets_with_new_term() -> None:
    """Followers exchange no messages, so a new leader must not mistake a healthy one for long dead."""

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


def test_pause_of_all_managers_marks_none_down() -> None:
    """When VMs are paused together, the pause must not count as the previous leader's silence."""

    async def main() -> None:
        cluster, first = await each_has_led()
        loop = asyncio.get_running_loop()
        assert isinstance(loop, VirtualLoop)
        await asyncio.sleep(0.03)
        loop.jump(3600)
        cluster.net.cut({first.self_id}, set("abc"))  # it resumes last
        second = await cluster.wait_leader(besides=first.self_id)
        assert 2 < second.status().since_last_contact[first.self_id] < 4.5

    run_virtual(main())


def test_transfer_picks_another_target_after_failure() -> None:
    """A manager that missed an upgrade never leads, so it must not be chosen repeatedly."""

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
