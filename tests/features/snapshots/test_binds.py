"""Sources of bind mounts on a real file system: what is read of them, and how they are restored."""

from pathlib import Path

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.adapter.live_volumes.binds import HostBinds
from swarmpy.model.errors import AlreadyExists
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.ports import VolumeError
from tests.features.snapshots.small_disk import small_disk

pytestmark = pytest.mark.root


class Engine:
    async def request(self, _method, _path):
        return {"DockerRootDir": "/var/lib/docker"}


@pytest.fixture
def binds(tmp_path):
    return HostBinds(Engine(), tmp_path / "state")


def stage(tmp_path, **files):
    staged = tmp_path / "staging/_data"
    staged.mkdir(parents=True)
    for name, text in files.items():
        (staged / name).write_text(text)
    return staged


async def test_a_folder_is_restored_in_place_and_the_mounts_below_it_stay(binds, tmp_path):
    source = tmp_path / "source"
    source.mkdir()
    assert (await binds.find(str(source), measure=False)).empty
    (source / "later").write_text("later")
    staged = stage(tmp_path, saved="saved")
    (staged / "below").mkdir()
    with small_disk(source / "below", "8m") as below:
        (below / "large").write_bytes(b"x" * (4 << 20))
        found = await binds.find(str(source), measure=True)
        assert (found.empty, found.size < 1 << 20) == (False, True)
        with pytest.raises(AlreadyExists):
            await binds.replace(ImportParams(name=str(source)), str(staged))
        await binds.replace(ImportParams(name=str(source), overwrite=True), str(staged))
        assert {path.name for path in source.rglob("*")} == {"saved", "below", "large"}


async def test_a_single_file_keeps_its_inode(binds, tmp_path):
    source = tmp_path / "source"
    source.write_text("a later text")
    inode = source.stat().st_ino
    labels = (await binds.find(str(source), measure=True)).labels
    target = ImportParams(name=str(source), overwrite=True, labels=labels)
    await binds.replace(target, str(stage(tmp_path, file="saved")))
    assert (source.read_text(), source.stat().st_ino) == ("saved", inode)


async def test_a_link_to_a_system_folder_is_not_read(binds, tmp_path):
    (tmp_path / "link").symlink_to("/var/log")
    assert not (await binds.find(str(tmp_path / "link"), measure=True)).on_disk


async def test_a_bound_volume_is_read_from_its_folder_under_its_own_name(binds, tmp_path):
    (tmp_path / "db").mkdir()
    (tmp_path / "db/rows").write_text("rows")
    options = {"type": "none", "o": "bind", "device": str(tmp_path / "db")}
    volume = LocalVolume(name="db", mountpoint="/engine/db/_data", on_disk=False, options=options)
    async with binds.bound(volume) as view:
        assert (view.name, Path(view.mountpoint, "rows").read_text()) == ("db", "rows")
        assert binds.homes == {"db": Path("/engine/db")}
    with pytest.raises(VolumeError, match="never read"):
        async with binds.bound(replace(volume, options=options | {"device": "/etc"})):
            pass
