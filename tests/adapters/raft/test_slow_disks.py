"""When all managers' disks are slow, as on overloaded shared storage, the log is slow but stays available."""

import asyncio

from tests.adapters.raft.cluster import Cluster, now
from tests.adapters.raft.fakes import run_virtual


async def slowed(seconds: float, names: str = "abc") -> Cluster:
    cluster = await Cluster(names).boot()
    await cluster.propose(b"before")
    await cluster.settle()
    for disk in cluster.disks.values():
        disk.delay = lambda: seconds
    return cluster


def test_leader_keeps_leadership_while_followers_write() -> None:
    async def main() -> None:
        cluster = await slowed(1.3)
        leader = await cluster.wait_leader()
        term = leader.status().term
        for _ in range(5):
            await leader.propose(b"x", timeout=5.0)
        assert leader.status().term == term

    run_virtual(main())


def test_new_leader_sends_heartbeats_before_first_write_completes() -> None:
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


def test_followers_send_keepalives_during_long_writes() -> None:
    async def main() -> None:
        cluster = await slowed(3.0)
        leader = await cluster.wait_leader()
        term = leader.status().term
        for _ in range(3):
            await leader.propose(b"x", timeout=9.0)
        assert leader.status().term == term

    run_virtual(main())


def test_election_loser_does_not_depose_winner() -> None:
    """The loser requests pre-votes for the next term while the votes are still being written."""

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
