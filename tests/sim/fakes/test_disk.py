"""Tests of the simulated disk's durability model."""

import errno

import pytest

from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.runtime.loop import Killed, Process, SimLoop


def make_disks(number: int = 200) -> list[tuple[SimStorage, SimDisk]]:
    storages = [SimStorage(f"seed {place}") for place in range(number)]
    return [(storage, SimDisk(storage)) for storage in storages]


def test_synced_bytes_survive_and_unsynced_may_be_torn() -> None:
    seen = set()
    for storage, disk in make_disks():
        disk.append("log", b"first")
        disk.sync("log")
        disk.sync_dir("")
        disk.append("log", b"second")
        storage.power_cut()
        content = disk.read("log")
        assert content.startswith(b"first")
        seen.add(content)
    assert {b"first", b"firstsecond"} < seen
    assert any(b"\0" in content for content in seen)


def test_names_need_directory_sync() -> None:
    outcomes = set()
    for storage, disk in make_disks():
        disk.mkdir("a/b")
        disk.append("a/b/file", b"x")
        disk.sync("a/b/file")
        storage.power_cut()
        outcomes.add(disk.exists("a/b/file"))
        assert disk.exists("a/b")
    assert outcomes == {True, False}
    for storage, disk in make_disks():
        disk.mkdir("a")
        disk.append("a/file", b"x")
        disk.sync("a/file")
        disk.sync_dir("a")
        storage.power_cut()
        assert disk.read("a/file") == b"x"


def test_replace_is_atomic_at_every_crash_point() -> None:
    for point in range(20):
        storage = SimStorage(f"seed {point}")
        disk = SimDisk(storage)
        disk.replace("meta", b"old")
        left = [point]

        def die(what: str, path: str, left: list[int] = left) -> None:
            left[0] -= 1
            if left[0] < 0:
                raise Killed

        disk.hook = die
        done = False
        try:
            disk.replace("meta", b"new!")
            done = True
        except Killed:
            pass
        disk.hook = None
        storage.power_cut()
        assert disk.read("meta") in ({b"new!"} if done else {b"old", b"new!"})


def test_full_disk_writes_partially() -> None:
    storage = SimStorage("s")
    disk = SimDisk(storage)
    storage.capacity = 4
    with pytest.raises(OSError, match="No space") as caught:
        disk.append("file", b"123456")
    assert caught.value.errno == errno.ENOSPC
    assert disk.read("file") == b"1234"


def test_failed_sync_loses_pages_permanently() -> None:
    storage = SimStorage("seed 3")
    disk = SimDisk(storage)
    disk.append("file", b"kept")
    disk.sync("file")
    disk.sync_dir("")
    disk.append("file", b"lost")
    storage.failing_sync = 1
    with pytest.raises(OSError, match="Input/output"):
        disk.sync("file")
    disk.sync("file")
    assert storage.live["file"].synced == 4


def test_flip_bits() -> None:
    storage = SimStorage("s")
    disk = SimDisk(storage)
    disk.append("file", b"\x00\x00")
    storage.flip_bits("file", 1, 0x80)
    assert disk.read("file") == b"\x00\x80"


def test_list_is_sorted() -> None:
    disk = SimDisk(SimStorage("s"))
    disk.mkdir("raft/wal")
    disk.append("raft/meta", b"")
    disk.append("raft/wal/2", b"")
    disk.append("raft/wal/1", b"")
    assert disk.list("raft") == ["meta", "wal"]
    assert disk.list("raft/wal") == ["1", "2"]
    assert disk.list("none") == []
    with pytest.raises(FileNotFoundError):
        disk.read("raft/none")


def test_jobs_run_in_order_with_latency() -> None:
    loop = SimLoop()
    disk = SimDisk(SimStorage("s"))
    order: list[int] = []

    async def main() -> float:
        import asyncio

        tasks = [asyncio.create_task(disk.run_blocking(lambda n=n: order.append(n))) for n in range(5)]
        await asyncio.sleep(0)
        tasks[3].cancel()
        await asyncio.wait(tasks)
        with pytest.raises(FileNotFoundError):
            await disk.run_blocking(lambda: disk.read("none"))
        return loop.time()

    assert loop.run(main()) > 0
    assert order == [0, 1, 2, 4]


def test_dead_process_cannot_write() -> None:
    process = Process("m1")
    disk = SimDisk(SimStorage("s"), process)
    process.alive = False
    with pytest.raises(OSError, match="dead"):
        disk.append("file", b"x")
