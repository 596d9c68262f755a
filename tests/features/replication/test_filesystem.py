"""The format of a file system and the check of its errors, by the real e2fsprogs on an image."""

import shutil

import pytest

from swarmpy.features.replication.adapter import programs
from swarmpy.features.replication.adapter.filesystem import FileSystem
from swarmpy.features.replication.port import ReplicaError

pytestmark = [pytest.mark.root, pytest.mark.mkfs]

SIZE = 16 << 20
FLAG_ERRORS = "ssv state 3"


class Image(FileSystem):
    @property
    def device(self):
        return self.root / "image"

    def device_size(self):
        return 2 * SIZE

    async def debug(self, request):
        return await programs.run("debugfs", "-w", "-R", request, self.device)


@pytest.fixture
async def image(tmp_path):
    made = Image(0, tmp_path)
    made.device.write_bytes(bytes(SIZE))
    await made.format()
    (tmp_path / "row").write_text("kept")
    await made.debug(f"write {tmp_path}/row row")
    return made


async def test_a_host_with_newer_defaults_makes_the_same_file_system(image, tmp_path, monkeypatch):
    expected = await image.debug("features")
    config, mkfs = tmp_path / "mke2fs.conf", tmp_path / "mkfs.ext4"
    config.write_text("[fs_types]\next4 = {\nfeatures = has_journal,extent,orphan_file\n}\n")
    mkfs.write_text(f'#!/bin/sh\nMKE2FS_CONFIG={config} {shutil.which(mkfs.name, path=programs.PATH)} "$@"')
    mkfs.chmod(0o755)
    monkeypatch.setattr(programs, "PATH", f"{tmp_path}:{programs.PATH}")
    image.device.write_bytes(bytes(SIZE))
    await image.format()
    assert await image.debug("features") == expected
    assert "has_journal" in expected


async def test_a_crash_alone_causes_no_check(image):
    await image.debug("feature needs_recovery")
    before = image.device.read_bytes()
    await image.repair()
    assert image.device.read_bytes() == before


async def test_a_used_block_that_counts_as_free_is_repaired(image):
    block = int(await image.debug("bmap row 0"))
    await image.debug(f"freeb {block}")
    await image.debug(FLAG_ERRORS)
    await image.repair()
    assert not await image.has_errors()
    assert "marked in use" in await image.debug(f"testb {block}")
    assert await image.debug("cat row") == "kept"


async def test_an_error_that_only_the_journal_has_recorded_is_found(image):
    errno_offset = int(await image.debug("bmap <8> 0")) * 4096 + 32
    with image.device.open("r+b") as file:
        file.seek(errno_offset)
        file.write((-5).to_bytes(4, "big", signed=True))
    assert await image.has_errors()
    await image.repair()
    assert not await image.has_errors()


async def test_damage_that_needs_a_decision_is_left_and_reported(image, caplog):
    inode = (await image.debug("stat row")).split()[1]
    await image.debug("unlink row")
    await image.debug(FLAG_ERRORS)
    await image.repair()
    assert f"Unattached inode {inode}" in caplog.text
    assert await image.debug(f"cat <{inode}>") == "kept"
    with pytest.raises(ReplicaError, match="a damaged file system cannot grow"):
        await image.grow()
