"""What only the real `Replicas` adapter has: files, loop devices and the disk's flushes. See test_drbd.py."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.adapters.volumes import files
from swarmpy.features.replication.port import ReplicaError
from swarmpy.ports import VolumeError
from tests.contracts.drbd_pair import (
    ID,
    SIZE,
    VOLUME,
    RealSide,
    blocked_write,
    in_sync,
    join,
    mount_disk,
    pair,
    serving,
    state,
    switch,
    until,
)

__all__ = ["pair"]

FLUSH_UNTIL_EOF = """
import os, select, sys
file = os.open(sys.argv[1], os.O_WRONLY)
print(flush=True)
while not select.select([0], [], [], 0)[0]:
    os.fdatasync(file)
"""


def flushes(side) -> int:
    """Return how often the node's disk has flushed its cache."""
    [device] = [
        entry.parents[1]
        for entry in Path("/sys/block").glob("loop*/loop/backing_file")
        if entry.read_text() == f"{side.root}.img\n"
    ]
    return int((device / "stat").read_text().split()[15])


async def test_volume_is_ordinary_while_mounted_and_unwritable_otherwise(pair):
    a, b = pair
    await serving(a, b)
    assert [path.name for path in a.directory.iterdir()] == ["file"]
    await switch(a, b)
    assert [files.is_placeholder(side.directory) for side in pair] == [True, False]
    with pytest.raises(PermissionError):
        (a.directory / "file").touch()
    await a.replicas.remove(ID)
    assert not a.directory.exists()
    assert not list((a.root / "swarmpy-replicas").iterdir())


async def test_fsync_reaches_both_disks_and_space_stays_reserved(pair):
    a, b = pair
    await serving(a, b)
    before = [flushes(side) for side in pair]
    for _ in range(5):
        assert await a.write(b"x")
    assert all(flushes(side) >= count + 5 for side, count in zip(pair, before, strict=True))
    subprocess.run(["fstrim", a.directory], check=False, capture_output=True)
    for side in pair:
        assert (side.root / f"swarmpy-replicas/{ID}/data.img").stat().st_blocks * 512 >= SIZE


async def test_fdatasync_of_an_overwrite_reaches_both_disks_before_it_returns(pair):
    """It needs no journal commit, so the file system sends only the data and an empty flush."""
    a, b = pair
    await serving(a, b)
    with (a.directory / "file").open("r+b", buffering=0) as file:
        for _ in range(20):
            before = [flushes(side) for side in pair]
            os.pwrite(file.fileno(), b"x", 0)
            os.fdatasync(file.fileno())
            assert all(flushes(side) > count for side, count in zip(pair, before, strict=True))


@pytest.mark.parametrize("freezes", [1, 3])
async def test_no_flush_hangs_after_a_freeze(pair, freezes):
    a, b = pair
    await serving(a, b)
    for _ in range(freezes):
        command = (sys.executable, "-I", "-S", "-c", FLUSH_UNTIL_EOF, a.directory / "file")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        flushers = [await asyncio.create_subprocess_exec(*command, **pipes) for _ in range(4)]
        for flusher in flushers:
            await flusher.stdout.readline()
        await b.replicas.disconnect(ID)
        await until(a, lambda device: device.frozen)
        await a.replicas.disconnect(ID)
        await a.replicas.resume(ID)
        async with asyncio.timeout(30):
            for flusher in flushers:
                flusher.stdin.close()
                assert await flusher.wait() == 0
        await join(a)
        await join(b)
        await in_sync(a, b)


async def assert_holds_no_copy(side, advice):
    assert advice in await side.host.check_storage()
    with pytest.raises(ReplicaError, match=advice):
        await side.replicas.create(ID, VOLUME, SIZE)
    with pytest.raises(ReplicaError, match="not been reserved"):
        await side.replicas.attach(ID)
    await side.tidy()


@pytest.mark.parametrize("storage", ["tmpfs", "4096-byte sectors"])
async def test_no_copy_is_made_on_storage_that_needs_flushes(pair, storage):
    root = pair[0].root.with_name("c")
    if storage == "tmpfs":
        root.mkdir()
    else:
        mount_disk(root, sector_size=4096)
    await assert_holds_no_copy(RealSide("c", root), "512-byte sectors")


async def test_an_old_kernel_gets_no_new_copy_but_serves_an_existing_one(pair, monkeypatch):
    a, b = pair
    assert await a.host.check_storage() == ""
    for side in pair:
        await side.replicas.create(ID, VOLUME, SIZE)
    old = os.uname_result(("Linux", "node", "5.15.0-130-generic", "", "x86_64"))
    monkeypatch.setattr(os, "uname", lambda: old)
    root = a.root.with_name("c")
    mount_disk(root)
    await assert_holds_no_copy(RealSide("c", root), "Linux 6.1 or later")
    await serving(a, b)
    assert await a.write(b"2")


async def test_abandon_waits_for_a_slow_disk(pair):
    """DRBD panics the kernel if a request succeeds after a forced detach."""
    a, b = pair
    # Direct writes through a loop device pass a frozen file system, so freeze the one below.
    below = a.root.with_name("below")
    slow = below / "slow"
    mount_disk(below)
    mount_disk(slow)
    await a.replicas.create(ID, VOLUME, SIZE)
    data = a.root / f"swarmpy-replicas/{ID}/data.img"
    subprocess.run(["mv", data, slow], check=True)
    data.symlink_to(slow / data.name)
    await serving(a, b)
    subprocess.run(["fsfreeze", "--freeze", below], check=True)
    write = await blocked_write(a, b"2")
    abandoning = asyncio.create_task(a.replicas.abandon(ID))
    await asyncio.wait([abandoning], timeout=3)
    subprocess.run(["fsfreeze", "--unfreeze", below], check=True)
    await abandoning
    assert not await write
    assert not (await state(a)).primary
    subprocess.run(["umount", slow], check=True)


async def test_replace_is_all_or_nothing(pair):
    a, b = pair
    await serving(a, b)
    source = a.root / "staged"
    source.mkdir()
    (source / "file").write_bytes(b"x" * SIZE)
    with pytest.raises(VolumeError, match="No space left"):
        await a.replicas.replace(VOLUME, source, overwrite=True)
    assert (a.read(), (await state(a)).mounted) == (b"1", True)
    (source / "file").write_bytes(b"restored")
    with pytest.raises(VolumeError, match="not empty"):
        await a.replicas.replace(VOLUME, source, overwrite=False)
    assert await a.replicas.replace(VOLUME, source, overwrite=True)
    assert not await a.replicas.replace("other", source, overwrite=True)
    await switch(a, b)
    assert b.read() == b"restored"
    with pytest.raises(VolumeError, match="not the primary"):
        await a.replicas.replace(VOLUME, source, overwrite=True)


async def test_a_copy_counts_as_mounted_throughout_a_replace(pair):
    """Otherwise the leader takes it for out of service, and refuses to record the import."""
    a, b = pair
    await serving(a, b)
    source = a.root / "staged"
    source.mkdir()
    replacing = asyncio.create_task(a.replicas.replace(VOLUME, source, overwrite=True))
    mounted = set()
    while not replacing.done():
        mounted.add((await state(a)).mounted)
        await asyncio.sleep(0.005)
    assert await replacing
    assert mounted == {True}
