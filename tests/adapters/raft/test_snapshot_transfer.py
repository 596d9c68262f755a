"""Snapshot transfer to a lagging member: checksummed, flow-controlled and atomic.

Runs in virtual time over bandwidth-limited links. Despite any interruption the transfer completes, heartbeats
and commits continue, and the data in flight stays within the window.
"""

import asyncio

import pytest

from swarmpy.ports import Body, RaftMember, RaftRole
from tests.adapters.raft.cluster import Cluster, now
from tests.adapters.raft.fakes import FakeChannel, MemDisk, run_virtual
from tests.adapters.raft.stragglers import MIB, Tap, caught_up, with_a_straggler


def window(cluster: Cluster) -> int:
    return cluster.settings.chunk_bytes * cluster.settings.chunks_in_flight


def test_large_snapshot_does_not_block_heartbeats_or_writes() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(24, snapshot_entries=8)
        tap = Tap(cluster, lost)
        term = cluster.logs[leader].status().term
        begin = now()
        await cluster.start(lost)
        installed = asyncio.ensure_future(caught_up(cluster, lost))
        writes = 0
        while not installed.done():
            at = now()
            await cluster.propose(b"meanwhile %d" % writes)
            assert now() - at < 0.5, "a write waits for no snapshot"
            writes += 1
            await asyncio.sleep(0.1)
        await installed
        assert now() - begin > 1.2, "it took a while at this bandwidth"
        assert writes > 8, "and more snapshots were taken meanwhile"
        assert 24 * MIB <= tap.sent < 40 * MIB, "once, not again for each newer snapshot"
        assert tap.largest <= cluster.settings.chunk_bytes
        assert max(tap.most_under_way, tap.largest_burst) <= window(cluster)
        other = next(name for name in "abc" if name not in (leader, lost))
        for name in (other, lost):
            silence = tap.longest_silence(name, begin + 0.3, now())
            assert silence < cluster.settings.election_min / 2, f"{name} heard nothing for {silence} s"
        status = cluster.logs[leader].status()
        assert (status.role, status.term) == (RaftRole.LEADER, term)

    run_virtual(main())


@pytest.mark.parametrize("part", [0.1, 0.5, 0.95])
def test_transfer_resumes_after_disconnect_within_window(part: float) -> None:
    async def main() -> None:
        cluster, _, lost = await with_a_straggler(12)
        tap = Tap(cluster, lost)
        cuts = 0

        def cut(sent: int) -> None:
            nonlocal cuts
            if cuts < 3 and sent > (part + cuts / 100) * 12 * MIB:
                cuts += 1
                for channel in list(cluster.net.channels):
                    if lost in (channel.me, channel.other):
                        asyncio.get_running_loop().call_soon(cluster.net.sever, channel)

        tap.on_piece = cut
        await cluster.start(lost)
        await caught_up(cluster, lost)
        assert cuts == 3
        assert tap.largest_burst <= window(cluster), "what the member has is not sent again in one burst"
        assert tap.sent < 12.2 * MIB + 4 * 2 * window(cluster)

    run_virtual(main())


@pytest.mark.parametrize("part", [0.3, 0.9])
def test_transfer_restarts_after_receiver_crash(part: float) -> None:
    async def main() -> None:
        cluster, _, lost = await with_a_straggler(8)
        tap = Tap(cluster, lost)
        half = asyncio.Event()
        tap.on_piece = lambda sent: half.set() if sent > part * 8 * MIB else None
        await cluster.start(lost)
        await half.wait()
        await cluster.kill(lost)
        await asyncio.sleep(0.5)
        tap.acked.clear()
        await cluster.start(lost)
        assert cluster.machines[lost].values() == [b"first"] or not cluster.machines[lost].values()
        await caught_up(cluster, lost)
        assert max(tap.most_under_way, tap.largest_burst) <= window(cluster)

    run_virtual(main())


@pytest.mark.parametrize("tear", [False, True])
def test_receiver_crash_at_any_disk_operation_of_install(tear: bool) -> None:
    """Acknowledged entries survive, and the leader brings the member up to date again."""

    async def main(at: int) -> bool:
        cluster, _, lost = await with_a_straggler(1, keep_entries=0)
        await cluster.start(lost)
        disk = cluster.disks[lost]
        tap = Tap(cluster, lost)
        armed = False

        def arm(sent: int) -> None:
            nonlocal armed
            if not armed and sent > MIB:  # the last chunk is in flight
                armed, disk.fail_at = True, disk.operations + at

        tap.on_piece = arm
        async with asyncio.timeout(20):
            while not disk.dead:
                if armed and cluster.logs[lost].status().applied_index > 8 and disk.fail_at is not None:
                    await caught_up(cluster, lost)
                    if not disk.dead:
                        assert disk.operations < disk.fail_at
                        return False
                await asyncio.sleep(0.01)
        await cluster.kill(lost, tear=tear)
        await cluster.start(lost)
        await caught_up(cluster, lost)
        await cluster.propose(b"after")
        await cluster.settle()
        return True

    died = 0
    for at in range(1, 30):
        if not run_virtual(main(at)):
            break
        died += 1
    assert died >= 8, "snapshot and journal: write, sync, rename, sync of the folder each; removals"


def test_newer_snapshot_does_not_disturb_transfer() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(8)
        tap = Tap(cluster, lost)
        await cluster.start(lost)
        first = cluster.logs[leader]._driver
        assert first is not None
        at_start = first.core.log.snapshot_index
        installed = asyncio.ensure_future(caught_up(cluster, lost, 60))
        for number in range(40):
            await cluster.propose(b"newer %d" % number)
        assert first.core.log.snapshot_index > at_start, "a newer snapshot was taken meanwhile"
        assert not installed.done()
        await installed
        await cluster.settle()
        indexes = [index for _, index, _, _ in tap.pieces]
        assert indexes == sorted(indexes), "one after the other, never two at a time"

    run_virtual(main())


def test_new_leader_takes_over_transfer() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(8)
        # The straggler lacks entries and cannot lead, but its vote is needed for a quorum.
        tap = Tap(cluster, lost)
        half = asyncio.Event()
        tap.on_piece = lambda sent: half.set() if sent > 4 * MIB else None
        await cluster.start(lost)
        await half.wait()
        await cluster.kill(leader)
        new = await cluster.wait_leader(20)
        assert new.self_id not in (leader, lost)
        await caught_up(cluster, lost)
        await cluster.propose(b"after")
        senders = {sender for sender, _, _, _ in tap.pieces}
        assert senders == {leader, new.self_id}

    run_virtual(main())


def test_corrupt_chunk_is_detected_and_never_loaded() -> None:
    async def main() -> None:
        cluster, _, lost = await with_a_straggler(4)
        tap = Tap(cluster, lost)
        real = FakeChannel.try_send
        damaged = 0

        def offer(channel: FakeChannel, body: Body) -> bool:
            nonlocal damaged
            if body.get("type") == "install" and body["offset"] > 2 * MIB and not damaged:
                damaged += 1
                data = bytearray(body["data"])
                data[77] ^= 1
                body = {**body, "data": bytes(data)}
            return real(channel, body)

        FakeChannel.try_send = offer  # type: ignore[method-assign]
        try:
            await cluster.start(lost)
            machine = cluster.machines[lost]
            loads = machine.loads
            await caught_up(cluster, lost)
        finally:
            FakeChannel.try_send = real  # type: ignore[method-assign]
        assert damaged == 1
        assert machine.loads == loads + 1, "the damaged one was not loaded"
        assert tap.sent > 2 * 4 * MIB, "it was sent again"

    run_virtual(main())


def test_new_member_gets_snapshot_and_becomes_voter() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(16)
        await cluster.start(lost)
        await caught_up(cluster, lost)
        tap = Tap(cluster, "d")
        cluster.disks["d"] = MemDisk(4)
        await cluster.start("d")
        begin = now()
        term = cluster.logs[leader].status().term
        await cluster.logs[leader].add_member(RaftMember("d", "d:2377"))
        assert {m.id for m in cluster.logs[leader].status().members if m.voter} == set("abcd")
        await caught_up(cluster, "d")
        assert max(tap.most_under_way, tap.largest_burst) <= window(cluster)
        for name in "abc".replace(leader, ""):
            assert tap.longest_silence(name, begin, now()) < cluster.settings.election_min / 2
        assert cluster.logs[leader].status().term == term

    run_virtual(main())
