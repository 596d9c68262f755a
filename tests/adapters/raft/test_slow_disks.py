"""All managers' disks are slow at once, as on one storage that is overloaded: the log is slow then, and no more."""

from __future__ import annotations

import asyncio

from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual
from tests.adapters.raft.test_snapshot_transfer import now


async def slowed(seconds: float, names: str = "abc") -> Cluster:
    cluster = await Cluster(names).boot()
    await cluster.propose(b"before")
    await cluster.settle()
    for disk in cluster.disks.values():
        disk.delay = lambda: seconds
    return cluster


def test_a_leader_hears_nobody_while_the_others_write_and_keeps_its_office() -> None:
    async def main() -> None:
        cluster = await slowed(1.3)
        leader = await cluster.wait_leader()
        term = leader.status().term
        for _ in range(5):
            await leader.propose(b"x", timeout=5.0)
        assert leader.status().term == term

    run_virtual(main())


def test_a_new_leader_is_heard_before_its_first_write_is_done() -> None:
    async def main() -> None:
        cluster = await slowed(0.7)
        leader = await cluster.wait_leader()
        begin, term = now(), leader.status().term
        await cluster.kill(leader.self_id)
        await asyncio.sleep(0.1)
        await cluster.wait_leader()
        await cluster.propose(b"after")
        assert now() - begin < 5
        assert max(log.status().term for log in cluster.logs.values()) == term + 1

    run_virtual(main())


def test_followers_that_write_for_longer_than_a_leader_is_patient_say_that_they_are_there() -> None:
    async def main() -> None:
        cluster = await slowed(3.0)
        leader = await cluster.wait_leader()
        term = leader.status().term
        for _ in range(3):
            await leader.propose(b"x", timeout=9.0)
        assert leader.status().term == term

    run_virtual(main())


def test_who_lost_an_election_does_not_end_the_reign_that_begins() -> None:
    """While the votes were written it has asked for the next term: five managers had no leader again."""

    async def main() -> None:
        cluster = await slowed(2.5, "abcde")
        leader = await cluster.wait_leader()
        begin, term = now(), leader.status().term
        await cluster.kill(leader.self_id)
        await asyncio.sleep(0.1)
        await (await cluster.wait_leader(20)).propose(b"after", timeout=20)
        assert now() - begin < 20
        assert max(log.status().term for log in cluster.logs.values()) == term + 1

    run_virtual(main())
