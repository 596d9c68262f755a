"""Snapshot resource use: a receiver with a full disk, and memory after a transfer."""

import asyncio
import errno
from typing import Any

from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual
from tests.adapters.raft.stragglers import MIB, Tap, caught_up, with_a_straggler


def core(cluster: Cluster, name: str) -> Any:
    driver = cluster.logs[name]._driver
    assert driver is not None
    return driver.core


def test_snapshot_is_sent_once_despite_full_disk() -> None:
    """The receiver retries the write, instead of restarting its log and having the snapshot resent."""

    async def main() -> None:
        cluster, _, lost = await with_a_straggler(4)
        tap = Tap(cluster, lost)
        disk, real, full = cluster.disks[lost], cluster.disks[lost].replace, True

        def replace(path: str, data: bytes) -> None:
            if full and path.endswith(".img"):
                raise OSError(errno.ENOSPC, "No space left on device")
            real(path, data)

        disk.replace = replace  # type: ignore[method-assign]
        await cluster.start(lost)
        await asyncio.sleep(60)
        assert cluster.logs[lost].failure is None
        assert "free disk space" in str(cluster.logs[lost].catch_up_error)
        full = False
        await caught_up(cluster, lost)
        assert cluster.logs[lost].catch_up_error is None
        assert tap.sent < 2 * 4 * MIB

    run_virtual(main())


def test_nothing_is_stored_once_the_log_has_stopped() -> None:
    """A retry must not start while `stop` waits for the last iteration."""

    async def main() -> None:
        cluster, _, lost = await with_a_straggler(1)
        disk, tried = cluster.disks[lost], list[float]()
        clock = asyncio.get_running_loop().time

        def replace(path: str, data: bytes) -> None:
            if path.endswith(".img"):
                tried.append(clock())
                raise OSError(errno.ENOSPC, "No space left on device")

        disk.replace = replace  # type: ignore[method-assign]
        await cluster.start(lost)
        log = cluster.logs[lost]
        while not tried:
            await asyncio.sleep(0.1)
        driver = log._driver
        assert driver is not None
        assert driver._loop_task is not None
        await asyncio.sleep(tried[0] + driver._settings.snapshot_retry - 2 - clock())
        turn, driver._loop_task = driver._loop_task, asyncio.create_task(asyncio.sleep(4.9))
        await log.stop()
        turn.cancel()
        stopped = clock()
        await asyncio.sleep(60)
        assert tried[-1] <= stopped

    run_virtual(main())


def test_snapshot_waiting_for_space_is_superseded_by_later_one() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(2)
        disk, real, full = cluster.disks[lost], cluster.disks[lost].replace, True
        refused: list[str] = []

        def replace(path: str, data: bytes) -> None:
            if full and path.endswith(".img"):
                refused.append(path)
                raise OSError(errno.ENOSPC, "No space left on device")
            real(path, data)

        disk.replace = replace  # type: ignore[method-assign]
        await cluster.start(lost)
        await asyncio.sleep(5)
        for number in range(20):
            await cluster.propose(b"%d" % number)
        await asyncio.sleep(2)
        cluster.net.cut({leader}, {lost})  # restarts the transfer with the newest snapshot
        await asyncio.sleep(5)
        cluster.net.heal()
        await asyncio.sleep(30)
        assert len(set(refused)) == 2
        assert len(set(refused[-2:])) == 1
        full = False
        await caught_up(cluster, lost)

    run_virtual(main())


def test_sent_snapshot_is_freed() -> None:
    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(4)
        await cluster.start(lost)
        await caught_up(cluster, lost)
        await asyncio.sleep(1)
        assert core(cluster, leader).snapshot_blob is None

    run_virtual(main())


def test_abandoned_partial_snapshot_is_freed() -> None:
    """The leader is lost midway, and the next leader still has the entries."""

    async def main() -> None:
        cluster, leader, lost = await with_a_straggler(8)
        tap, half = Tap(cluster, lost), asyncio.Event()
        tap.on_piece = lambda sent: half.set() if sent > 4 * MIB else None
        await cluster.start(lost)
        await half.wait()
        cluster.net.cut({leader}, set("abc"))
        other = (await cluster.wait_leader(20, besides=leader)).self_id
        await caught_up(cluster, lost)
        await asyncio.sleep(1)
        was_leading = core(cluster, leader)
        assert was_leading.snapshot_blob is None
        assert not any(item.snapshot for item in was_leading.progress.values())
        assert core(cluster, other).snapshot_blob is None
        assert not core(cluster, lost)._receive_buffer

    run_virtual(main())
