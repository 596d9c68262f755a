"""Local copies on a small disk: they give way to the application, a restore, a move and a checkpoint."""

import asyncio
import mmap
import os
from pathlib import Path
from tempfile import TemporaryFile

import pytest

from swarmpy.adapters.clock import SystemClock
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.volumes.engine import EngineVolumes
from swarmpy.agent.local_state import LocalState
from swarmpy.features.checkpoints.adapter.exchange import DirectoryExchange
from swarmpy.features.disks.adapter.resources import ProcResources
from swarmpy.features.disks.agent.monitor import DiskMonitor
from swarmpy.features.disks.port import DiskPorts
from swarmpy.features.snapshots.adapter.live_volumes import mirror, views
from swarmpy.features.snapshots.adapter.live_volumes.engine import EngineLiveVolumes
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.ports import VolumeError
from tests.features.snapshots.small_disk import small_disk

pytestmark = pytest.mark.root

MIB = 1 << 20


class Disk:
    """An Engine's directory of 700 MiB."""

    def __init__(self, root):
        self.root = root
        self.live = EngineLiveVolumes(None, "", root)

    async def request(self, _method, _path, body=None, **_options):
        return body and {"Mountpoint": self.volume(body["Name"], 0).mountpoint}

    def volume(self, name, size):
        data = self.root / "volumes" / name / "_data"
        data.mkdir(parents=True)
        volume = LocalVolume(name=name, driver="local", on_disk=True, mountpoint=str(data), size=size * MIB)
        grow(volume, size)
        return volume

    async def copied(self, name, size):
        volume = self.volume(name, size)
        await self.live.update_copy(volume, lambda _: None)
        return volume


def grow(volume, size):
    with Path(volume.mountpoint, "file").open("ab") as file:
        file.write(b"x" * size * MIB)


@pytest.fixture
def disk(tmp_path):
    with small_disk(tmp_path / "engine", "700m") as root:
        yield Disk(root)


async def test_an_unused_copy_goes_before_the_disk_counts_as_filling(disk, tmp_path):
    host, reports = ProcResources(disk.root), []
    host.locate({"DockerRootDir": str(disk.root)})
    state = FileDisk(tmp_path)
    monitor = DiskMonitor(DiskPorts(host, None), state, SystemClock(), LocalState(), reports.append)
    volume = await disk.copied("db", 150)
    await monitor.poll()
    assert await disk.live.has_copy(volume)
    grow(volume, 320)
    await monitor.poll()
    state.close()
    assert not await disk.live.has_copy(volume)
    assert reports == []


@pytest.mark.parametrize("need", ["staging", "checkpoint", "another copy"])
async def test_only_an_unused_copy_gives_way_to_other_work(disk, need):
    volume = await disk.copied("db", 150)
    other = disk.volume("other", 150)

    async def work():
        if need == "staging":
            async with EngineVolumes(disk).stage(150 * MIB):
                pass
        elif need == "checkpoint":
            await DirectoryExchange(disk, []).check_room([other], 85)
        else:
            await disk.live.update_copy(other, lambda _: None)

    async with disk.live.reserving([volume]):
        with pytest.raises(VolumeError):
            await work()
        assert await disk.live.has_copy(volume)
    await work()
    assert not await disk.live.has_copy(volume)


async def test_a_copy_in_use_gives_way_to_the_application(disk):
    volume = await disk.copied("db", 150)

    async def snapshot():
        async with disk.live.reserving([volume]):
            grow(volume, 300)
            await asyncio.Event().wait()

    with pytest.raises(VolumeError, match="the disk ran short of space"):
        await snapshot()
    assert not await disk.live.has_copy(volume)
    grow(volume, 240)


async def test_a_held_copy_outlasts_its_own_upload_but_not_a_disk_that_the_application_fills(disk):
    host = ProcResources(disk.root)
    host.locate({"DockerRootDir": str(disk.root)})
    volume = await disk.copied("db", 200)
    await disk.live.write_record(volume, CopyRecord(number=1, state="complete"))

    async def upload():
        async with disk.live.uploading(volume):
            with TemporaryFile(dir=disk.root) as packs:
                packs.write(b"x" * 280 * MIB)
                await host.free_copies(80)
                await asyncio.Event().wait()

    with pytest.raises(VolumeError, match="short of space during the upload"):
        await upload()
    grow(volume, 230)
    await host.free_copies(80)
    assert await disk.live.has_copy(volume)
    grow(volume, 50)
    await host.free_copies(80)
    assert (await disk.live.has_copy(volume), await disk.live.read_record(volume)) == (False, None)


async def test_a_write_that_leaves_a_files_times_as_they_were_is_read_again_by_a_direct_pass(tmp_path):
    (data := tmp_path / "source").mkdir()
    for name in ("old", "mapped"):
        (data / name).write_bytes(bytes(4096))
    view = tmp_path / "view"
    views.attach(str(data), view)
    try:
        volume = LocalVolume(name=str(data), mountpoint=str(view / views.DATA))
        with (data / "mapped").open("r+b") as file, mmap.mmap(file.fileno(), 0) as pages:
            async with EngineLiveVolumes(None, "", tmp_path).revisiting(volume):
                pages[0] = 1
                seen = {path.name: path.stat() for path in data.iterdir()}
                pages[0] = 2
        assert os.statvfs(volume.mountpoint).f_flag & os.ST_RDONLY
    finally:
        views.detach(view)
    now = {path.name: path.stat() for path in data.iterdir()}
    assert [now[name].st_mtime_ns == seen[name].st_mtime_ns for name in ("old", "mapped")] == [True, True]
    assert now["mapped"].st_ctime_ns > seen["mapped"].st_ctime_ns
    if mirror.fingerprint(data, 0.001):  # otherwise the file system's times prove nothing, and all are read
        assert now["old"].st_ctime_ns == seen["old"].st_ctime_ns
