"""ports.BindSources on a real file system."""

import hashlib
import os
import shutil

import pytest

from swarmpy.adapters.linux.bind_sources import HostBindSources
from swarmpy.model import storage
from swarmpy.model.streams.bind_sources import Source


async def inspect(path):
    return await HostBindSources().inspect(str(path), details=True)


async def test_kinds(tmp_path):
    (tmp_path / "file").write_bytes(b"one")
    (tmp_path / "link").symlink_to("file")
    (tmp_path / "dangling").symlink_to("nothing")
    os.mkfifo(tmp_path / "fifo")
    assert await inspect(tmp_path / "link") == Source(kind="file", digest=hashlib.sha256(b"one").hexdigest())
    assert await inspect(tmp_path / "fifo") == Source(kind="other")
    assert not (await inspect(tmp_path)).empty  # and the FIFO is not opened
    for name in ("nothing", "dangling", "file/below"):
        assert not (await inspect(tmp_path / name)).exists


async def test_copies_of_a_directory_are_equal_until_one_changes(tmp_path):
    one, other = tmp_path / "a/one", tmp_path / "other"
    await HostBindSources().create(str(one / "lost+found"))
    assert ((await inspect(one)).empty, one.stat().st_mode & 0o777) == (True, 0o755)
    (one / "global").mkdir()
    (one / "global/control").write_text("1")
    shutil.copytree(one, other)
    assert await inspect(one) == await inspect(other)
    (one / "global/control").write_text("2")
    assert await inspect(one) != await inspect(other)
    with pytest.raises(FileExistsError):
        await HostBindSources().create(str(one / "global/control"))


async def test_file_system_type_decides_whether_a_path_is_shared(monkeypatch, tmp_path):
    monkeypatch.setattr(storage, "_NETWORK_TYPES", {"proc"})
    assert [(await inspect(path)).shared for path in ("/proc/version", tmp_path)] == [True, False]
