"""Slow work runs in the background or in slices, so that heartbeats, votes and commits continue."""

import asyncio
from collections.abc import Callable
from functools import partial
from typing import Any

from swarmpy.adapters.raft.consensus.pinned import RaftNode
from swarmpy.adapters.raft.consensus.snapshot_transfer import ReceivedSnapshot
from swarmpy.adapters.raft.driver import Driver
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.ports import RaftRole
from tests.adapters.raft.cluster import Cluster, now
from tests.adapters.raft.fakes import MemDisk, run_virtual
from tests.adapters.raft.stragglers import Tap, caught_up, with_a_straggler


class SlowDisk:
    """A second disk handle with slow jobs."""

    def __init__(self, disk: MemDisk, seconds: float) -> None:
        self._disk, self._seconds = disk, seconds

    def __getattr__(self, name: str) -> Any:
        return getattr(self._disk, name)

    async def run_blocking(self, job: Callable[[], Any]) -> Any:
        await asyncio.sleep(self._seconds)
        return job()


def driver_of(cluster: Cluster, name: str) -> Driver:
    driver = cluster.logs[name]._driver
    assert driver is not None
    return driver


async def wait_until_preparing(cluster: Cluster, name: str) -> None:
    """Wait until this member has received a whole snapshot and is preparing it."""
    async with asyncio.timeout(10):
        while driver_of(cluster, name).core._preparing_key is None:
            await asyncio.sleep(0.01)


def test_member_responds_while_preparing_snapshot() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(4)
        tap = Tap(cluster, lost)
        await cluster.start(lost, bulk=SlowDisk(cluster.disks[lost], 5.0))
        await wait_until_preparing(cluster, lost)
        status, begin, whole = cluster.logs[leader].status(), now(), tap.sent
        while now() < begin + 4.5:
            assert lost in cluster.logs[leader].status().reachable
            assert cluster.logs[lost].status().leader == leader
            await asyncio.sleep(0.05)
        assert driver_of(cluster, lost).core._preparing_key is not None
        await caught_up(cluster, lost)
        assert tap.sent <= whole + 2 * cluster.settings.chunk_bytes, "only its end was sent again, to ask"
        assert cluster.machines[lost].loads == 2, "the blank one of the start, and this one"
        assert cluster.logs[leader].status().term == status.term

    run_virtual(main())


def test_member_preparing_snapshot_votes_and_follows_new_leader() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(4)
        await cluster.start(lost, bulk=SlowDisk(cluster.disks[lost], 5.0))
        await wait_until_preparing(cluster, lost)
        begin = now()
        await cluster.kill(leader)
        new = await cluster.wait_leader(4)
        assert new.self_id not in (leader, lost)
        assert now() < begin + 4
        assert driver_of(cluster, lost).core._preparing_key is not None
        await caught_up(cluster, lost)
        await cluster.propose(b"after")
        await cluster.settle()

    run_virtual(main())


def test_superseded_snapshot_is_not_installed() -> None:
    """In the meantime the log has caught up, or this member has become the leader."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        for number in range(10):
            await cluster.propose(b"%d" % number)
        await cluster.settle()
        leader = (await cluster.wait_leader()).self_id
        other = next(name for name in "abc" if name != leader)

        def take() -> None:
            raise AssertionError("it was taken")

        for name, index in ((other, 5), (leader, 5), (leader, 1000)):
            driver = driver_of(cluster, name)
            blob = Snapshot(index, 1, Membership(), b"old").to_blob()
            term = cluster.logs[leader].status().term
            message = {"type": "install", "term": term, "index": index, "seq": 1}
            arrived = ReceivedSnapshot(RaftNode(leader), message, (index, len(blob), 0), blob)
            before = cluster.logs[name].status()
            driver.post(partial(driver.core.install, arrived, Snapshot.from_blob(blob), take))
            await asyncio.sleep(0.1)
            assert cluster.logs[name].failure is None
            assert cluster.logs[name].status().commit_index == before.commit_index
            assert cluster.logs[name].status().role is before.role
        await cluster.propose(b"after")
        await cluster.settle()

    run_virtual(main())


def test_committed_entries_are_applied_in_slices() -> None:
    """After a restart, thousands of entries can become committed at once."""

    async def main() -> None:
        cluster = await Cluster("abc", apply_entries=3).boot()
        leader = await cluster.wait_leader()
        await asyncio.gather(*(leader.propose(b"%d" % number) for number in range(50)))
        lost = next(name for name in "abc" if name != leader.self_id)
        await cluster.settle()
        await cluster.kill(lost)
        await cluster.start(lost)
        core = driver_of(cluster, lost).core
        tick, parts = core.tick, []

        def ticked() -> None:
            before = core.applied_index
            tick()
            parts.append(core.applied_index - before)

        core.tick = ticked
        begin = now()
        await cluster.settle()
        assert now() - begin < 3, "one part follows the other at once"
        assert cluster.machines[lost].values() == [b"%d" % number for number in range(50)]
        assert max(parts) == 3
        core.removed = True
        core.commit_index += 1
        assert not core.has_unapplied(), (
            "who was removed applies nothing more, and its loop must not turn for it"
        )
        assert cluster.logs[leader.self_id].status().role is RaftRole.LEADER

    run_virtual(main())


def test_memory_error_does_not_skip_entry() -> None:
    """The others have applied the entry, so skipping it would make this member diverge permanently."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = (await cluster.wait_leader()).self_id
        other = next(name for name in "abc" if name != leader)
        machine = cluster.machines[other]
        apply, short = machine.apply, [b"large"]

        def starved(index: int, entry: bytes) -> Any:
            if entry in short:
                short.remove(entry)
                raise MemoryError
            return apply(index, entry)

        machine.apply = starved  # type: ignore[method-assign]
        for entry in (b"large", b"after"):
            await cluster.propose(entry)
        log = cluster.logs[other]
        await asyncio.wait_for(log.failed.wait(), 5)
        await log.stop()
        await log.start()
        await cluster.settle()
        assert machine.values() == [b"large", b"after"]

    run_virtual(main())


def test_hung_leader_disk_blocks_cluster_only_briefly() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"before")
        await cluster.settle()
        leader = await cluster.wait_leader()
        term = leader.status().term
        cluster.disks[leader.self_id].delay = lambda: 3.0
        await leader.propose(b"slow")
        assert leader.status().term == term, "a slow disk costs nobody the office"
        cluster.disks[leader.self_id].delay = lambda: 1000.0
        stuck, begin = asyncio.ensure_future(leader.propose(b"stuck", timeout=60)), now()
        await cluster.wait_leader(30, besides=leader.self_id)
        await cluster.propose(b"next")
        assert now() - begin < 10
        stuck.cancel()

    run_virtual(main())
