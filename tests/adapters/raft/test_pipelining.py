"""Latency optimizations and their safety: parallel leader writes, minimal read quorums, prompt commit
notices.
"""

import asyncio

import pytest

from tests.adapters.raft.cluster import now, settled
from tests.adapters.raft.fakes import run_virtual


def test_write_costs_one_disk_latency() -> None:
    async def main() -> None:
        cluster, leader, _ = await settled()
        for disk in cluster.disks.values():
            disk.delay = lambda: 0.1
        started = now()
        await cluster.logs[leader].propose(b"x")
        assert 0.1 <= now() - started < 0.15

    run_virtual(main())


def test_leader_acknowledges_only_after_its_own_sync() -> None:
    """Both followers have the entry, which is a majority, but the leader still waits for its own write."""

    async def main() -> None:
        cluster, leader, others = await settled()
        cluster.disks[leader].delay = lambda: 0.5
        told: list[int] = []
        cluster.net.tap = lambda source, _, body: (
            told.append(body["commit_index"])
            if source == leader and body["type"] == "append_entries"
            else None
        )
        before = cluster.logs[leader].status().commit_index
        proposing = asyncio.ensure_future(cluster.logs[leader].propose(b"x"))
        await asyncio.sleep(0.4)
        held = [any(b"x" in each[0] for each in cluster.logs[name]._driver.core.log[:]) for name in others]
        assert held == [True, True]
        assert not proposing.done()
        assert told
        assert set(told) == {before}
        index, _ = await proposing
        assert index == before + 1

    run_virtual(main())


def test_entry_survives_leader_power_loss_during_write() -> None:
    """The followers keep the entry that the leader sent while it was writing."""

    async def main() -> None:
        cluster, leader, others = await settled()
        cluster.disks[leader].delay = lambda: 0.5
        proposing = asyncio.ensure_future(cluster.logs[leader].propose(b"x"))
        await asyncio.sleep(0.1)
        await cluster.kill(leader)
        with pytest.raises(Exception, match="this manager's Raft log stopped"):
            await proposing
        await cluster.propose(b"y")
        cluster.disks[leader].delay = lambda: 0.0
        log = await cluster.start(leader)
        await cluster.propose(b"z")
        await asyncio.sleep(1)
        values = [cluster.machines[name].values() for name in (leader, *others)]
        assert values == [[b"first", b"x", b"y", b"z"]] * 3
        assert log.failure is None

    run_virtual(main())


@pytest.mark.parametrize(("size", "enough"), [("abc", 1), ("abcde", 2)])
def test_reads_contact_minimal_quorum(size: str, enough: int) -> None:
    async def main() -> None:
        cluster, leader, _ = await settled(size, heartbeat=2.0, election_min=7.0, election_max=8.0)
        asked: list[str] = []
        cluster.net.tap = lambda source, target, _: asked.append(target) if source == leader else None
        for _ in range(10):
            await asyncio.gather(*(cluster.logs[leader].read_index() for _ in range(20)))
        assert len(asked) == 10 * enough

    run_virtual(main())


def test_reads_contact_fastest_members() -> None:
    async def main() -> None:
        cluster, leader, others = await settled()
        slow, quick = others
        cluster.net.latency = lambda a, b: 0.03 if slow in (a, b) else 0.001
        for _ in range(30):  # until the round-trip times have converged
            await cluster.logs[leader].read_index()
            await asyncio.sleep(0.05)
        for _ in range(20):
            started = now()
            await cluster.logs[leader].read_index()
            assert now() - started < 0.005
        cluster.net.latency = lambda a, b: 0.03 if quick in (a, b) else 0.001
        for _ in range(30):
            await cluster.logs[leader].read_index()
            await asyncio.sleep(0.05)
        started = now()
        await cluster.logs[leader].read_index()
        assert now() - started < 0.005

    run_virtual(main())


def test_unresponsive_member_briefly_delays_one_read() -> None:
    async def main() -> None:
        cluster, leader, others = await settled()
        for name in others:
            cluster.net.blocked |= {(name, leader), (leader, name)}
            for number in range(20):
                started = now()
                await cluster.logs[leader].read_index()
                assert now() - started < (0.05 if number < 2 else 0.005)
            cluster.net.heal()
            await asyncio.sleep(1)

    run_virtual(main())


def test_reads_wait_for_quorum() -> None:
    async def main() -> None:
        cluster, leader, others = await settled("abcde")
        for name in others[:3]:
            cluster.net.cut({leader}, {name})
        with pytest.raises(Exception, match=r"majority|not the leader"):
            await cluster.logs[leader].read_index(timeout=0.8)

    run_virtual(main())


def test_commit_is_announced_promptly_when_idle() -> None:
    async def main() -> None:
        cluster, leader, others = await settled(heartbeat=2.0, election_min=7.0, election_max=8.0)
        index, _ = await cluster.logs[leader].propose(b"x")
        started = now()
        for name in others:
            await cluster.logs[name].wait_applied(index)
        assert now() - started < 0.005

    run_virtual(main())
