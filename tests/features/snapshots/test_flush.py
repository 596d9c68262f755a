"""Flushing a file of a mounted repository, with the `sync` of GNU and that of uutils."""

import pytest

from swarmpy.features.snapshots.adapter.restic import rclone
from swarmpy.features.snapshots.port.restic import ResticError
from tests import debian


@pytest.fixture(params=["gnu", pytest.param("uutils", marks=[pytest.mark.full, pytest.mark.apt])])
def _sync(request, tmp_path, monkeypatch):
    if request.param == "gnu":
        return
    try:
        with debian.suite("sid") as suite:
            suite.unpack(["rust-coreutils"], tmp_path)
    except debian.DownloadError as error:
        pytest.skip(f"needs Debian's rust-coreutils: {error}")
    loader = next(tmp_path.glob("usr/lib/*-linux-gnu/ld-linux*"))
    program = next(tmp_path.glob("usr/**/coreutils/sync"))
    (tmp_path / "sync").write_text(
        f'#!/bin/sh\nexec {loader} --library-path {loader.parent} {program} "$@"\n'
    )
    (tmp_path / "sync").chmod(0o755)
    monkeypatch.setattr(rclone, "PATH", str(tmp_path))


@pytest.mark.usefixtures("_sync")
async def test_the_named_file_is_flushed_and_its_error_is_reported(tmp_path):
    (tmp_path / "pack").write_text("data")
    await rclone._flush(str(tmp_path / "pack"))
    await rclone._flush(str(tmp_path))
    with pytest.raises(ResticError, match="Invalid"):  # flushing all disks would succeed
        await rclone._flush("/dev/null")
