"""The tests that a file system must pass to hold new copies, on this kernel's loop devices.

A copy of a mounted disk's image is what a power cut leaves: it lacks all that the file system has only in
memory. It does have what the disk's own cache would lose, so the flushes are counted too.
"""

import errno
import mmap
import os
import subprocess
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

from swarmpy.features.replication.adapter import backing, space
from swarmpy.features.replication.adapter.host import DrbdHost
from swarmpy.features.replication.adapter.records import Files, Record
from swarmpy.model.drbd import SAFE_FILE_SYSTEMS

pytestmark = [pytest.mark.root, pytest.mark.mkfs]

BLOCK = 4096
OFFSETS = range(0, 50 * 16 * BLOCK, 16 * BLOCK)
SIZE = 16 << 20
DISK_SIZE = 320 << 20


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout.strip()


@contextmanager
def mounted(image, cache="write back"):
    """Mount the image beside itself, and yield its device's directory in /sys."""
    directory = image.with_suffix("")
    directory.mkdir()
    with ExitStack() as stack:
        device = stack.enter_context(backing.loop_device(image))
        settings = Path("/sys/block", device.name)
        (settings / "queue/write_cache").write_text(cache)
        stack.callback((settings / "queue/write_cache").write_text, "write back")  # it outlives this use
        run("mount", device, directory)
        stack.callback(run, "umount", "--lazy", directory)
        yield settings


@contextmanager
def disk(directory, file_system, cache="write back"):
    image = directory.with_suffix(".img")
    image.touch()
    os.truncate(image, DISK_SIZE)
    run(f"mkfs.{file_system}", "-q", image)
    try:
        with mounted(image, cache) as settings:
            yield settings
    finally:
        image.unlink()


def write_blocks(device, byte):
    """Write as DRBD does: past the page cache, and without a flush. Yields after each block."""
    with open(os.open(device, os.O_WRONLY | os.O_DIRECT), "wb") as file, mmap.mmap(-1, BLOCK) as block:
        block.write(byte * BLOCK)
        for offset in OFFSETS:
            assert os.pwrite(file.fileno(), block, offset) == BLOCK
            yield offset


def flushes(settings):
    return int((settings / "stat").read_text().split()[15])


def count_blocks(image, file_system, byte):
    directory = image.with_suffix("")
    directory.mkdir()
    # XFS refuses the UUID of the original, whose lazy unmount may not have ended.
    run("mount", "-o", "loop,nouuid" if file_system == "xfs" else "loop", image, directory)
    try:
        data = (directory / "copy" / backing.DATA).read_bytes()
    finally:
        run("umount", "--lazy", directory)
        image.unlink()
    return sum(data[offset : offset + BLOCK] == byte * BLOCK for offset in OFFSETS)


@pytest.mark.parametrize("cache", ["write back", "write through"])
@pytest.mark.parametrize("file_system", SAFE_FILE_SYSTEMS)
def test_confirmed_writes_survive_a_power_cut(tmp_path, file_system, cache):
    cuts = {b"1": tmp_path / "first-write.img", b"2": tmp_path / "overwrite.img"}
    copy = tmp_path / "disk/copy"
    with disk(tmp_path / "disk", file_system, cache) as settings:
        backing.reserve(copy, SIZE)
        with backing.data_device(copy / backing.DATA) as (device, synchronous):
            assert synchronous
            for byte, image in cuts.items():
                counts = [flushes(settings), *(flushes(settings) for _ in write_blocks(device, byte))]
                run("cp", "--sparse=always", tmp_path / "disk.img", image)
                if cache == "write back":
                    assert len(set(counts)) == len(counts), "a write was confirmed without a flush"
    assert [count_blocks(image, file_system, byte) for byte, image in cuts.items()] == [50, 50]


def fill(directory):
    with (directory / "filler").open("wb") as file:
        size, step = 0, 256 << 20
        while step >= BLOCK:
            try:
                os.posix_fallocate(file.fileno(), size, step)
                size += step
            except OSError as error:
                if error.errno != errno.ENOSPC:
                    raise
                step //= 2


@pytest.mark.parametrize("file_system", SAFE_FILE_SYSTEMS)
def test_reserved_space_can_be_written_on_a_full_disk(tmp_path, file_system):
    copy = tmp_path / "disk/copy"
    with disk(tmp_path / "disk", file_system):
        backing.reserve(copy, SIZE)
        with backing.data_device(copy / backing.DATA) as (device, _):
            fill(tmp_path / "disk")
            for byte in (b"1", b"2"):
                assert list(write_blocks(device, byte)) == list(OFFSETS)


class Engine:
    def __init__(self, root):
        self.root = root

    async def request(self, _method, _path):
        return {"DockerRootDir": str(self.root)}


@pytest.mark.parametrize("file_system", [*SAFE_FILE_SYSTEMS, "btrfs", "ext3"])
async def test_a_node_reports_its_file_system(tmp_path, file_system):
    with disk(tmp_path / "disk", file_system):
        assert await DrbdHost(Engine(tmp_path / "disk"), tmp_path).file_system() == file_system


async def test_a_copy_that_stays_on_btrfs_counts_after_the_engine_has_moved(tmp_path):
    old, new = tmp_path / "old", tmp_path / "new"
    host = DrbdHost(Engine(old), tmp_path)
    records = Files(tmp_path / space.RECORDS, Record)
    with disk(old, "btrfs"), disk(new, "ext4"):
        records.values["r1"] = Record(volume="data", storage=str(old))
        records.save("r1")
        assert await host.file_system() == "btrfs"
        host.note_engine_root(str(new))
        assert await host.file_system() == "btrfs"
        del records.values["r1"]
        records.save("r1")
        assert await host.file_system() == "ext4"
        host.note_engine_root(str(old))
        assert await host.file_system() == "btrfs"
