"""Archiving and extracting real files with the confined GNU tar."""

import asyncio
import errno
import gzip
import io
import os
import subprocess
import sys
import tarfile
from collections.abc import AsyncIterator
from contextlib import aclosing
from pathlib import Path

import pytest

from swarmpy.adapters.volumes import files
from swarmpy.ports import MAX_CHUNK_BYTES, VolumeError
from tests.adapters.file_trees import describe, fill

pytestmark = pytest.mark.root


@pytest.fixture
def source(tmp_path: Path) -> Path:
    (tmp_path / "source").mkdir()
    return tmp_path / "source"


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "target").mkdir()
    return tmp_path / "target"


async def chunks(data: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(data), MAX_CHUNK_BYTES):
        yield data[start : start + MAX_CHUNK_BYTES]


def make_archive(*members: tuple[str, bytes, str | bytes]) -> bytes:
    """Build an archive from (name, type, link target or content)."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for name, kind, value in members:
            entry = tarfile.TarInfo(name)
            entry.type, entry.mode = kind, 0o777
            if isinstance(value, str):
                entry.linkname = value
                tar.addfile(entry)
            else:
                entry.size = len(value)
                tar.addfile(entry, io.BytesIO(value))
    return buffer.getvalue()


async def test_round_trip_keeps_content_and_metadata(source: Path, target: Path) -> None:
    fill(source)
    await files.extract(files.archive(source), target)
    assert describe(target) == describe(source)
    assert (target / "hard").samefile(target / "dir/data")
    assert 1 << 20 < await files.disk_usage(target) < 2 << 20, "the sparse file has its hole"


async def test_archives_are_ordinary_tar(source: Path, target: Path) -> None:
    (source / "file").write_text("ours")
    data = b"".join([chunk async for chunk in files.archive(source)])
    with tarfile.open(fileobj=io.BytesIO(data)) as tar:
        assert tar.getnames() == [".", "./file"]
    padded = make_archive(("file", tarfile.REGTYPE, b"theirs")) + bytes(4 << 20)
    await files.extract(chunks(padded), target)
    assert (target / "file").read_text() == "theirs"


async def test_attributes_of_other_systems_are_skipped(target: Path) -> None:
    buffer, entry = io.BytesIO(), tarfile.TarInfo("caf\u00e9")
    entry.pax_headers = {  # as macOS writes them
        "LIBARCHIVE.xattr.com.apple.provenance": "AQIA",
        "SCHILY.xattr.com.apple.provenance": "\x01\x02\x00",
        "SCHILY.xattr.com.docker.grpcfuse.ownership": "{}",
        "SCHILY.xattr.user.note": "kept",
        "SCHILY.fflags": "hidden",
    }
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(entry)
    await files.extract(chunks(buffer.getvalue()), target)
    assert os.listxattr(target / entry.name) == ["user.note"]


async def test_archive_cannot_write_outside(source: Path, target: Path) -> None:
    """`source` stands for everything outside the volume."""
    victim = source / "file"
    victim.write_text("unchanged")
    before = describe(source)
    file, symlink, link = tarfile.REGTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE
    for members in (
        [("../source/file", file, b"x")],
        [("absolute", symlink, str(source)), ("absolute/file", file, b"x")],
        [("relative", symlink, "../source"), ("relative/new", file, b"x")],
        [("hard", link, str(victim))],
        [("hard", link, "../source/file")],
        [("existing/file", file, b"x")],
    ):
        if members[0][0] == "existing/file":  # tar itself follows a link that it did not create
            (target / "existing").symlink_to(source)
        with pytest.raises(VolumeError, match="cannot extract"):
            await files.extract(chunks(make_archive(*members)), target)
    await files.extract(chunks(make_archive((str(victim), file, b"inside"))), target)
    assert (target / victim.relative_to("/")).read_text() == "inside"
    assert describe(source) == before


@pytest.mark.parametrize("length", [0, 100, 512, 700, 1536, 1600, 2560])
async def test_truncated_archive_is_rejected(target: Path, length: int) -> None:
    """1536 is between the two files, and 2560 before the end marker."""
    data = make_archive(("a", tarfile.REGTYPE, b"a" * 1024), ("b", tarfile.REGTYPE, b"b"))
    with pytest.raises(VolumeError, match="cannot extract") as raised:
        await files.extract(chunks(data[:length]), target)
    assert str(raised.value).count("Unexpected EOF") <= 1


async def test_archive_that_ends_early_is_rejected(target: Path) -> None:
    """tar takes any block of zeros for the end, and exits with 0."""
    data = make_archive(("a", tarfile.REGTYPE, b"a" * 1024), ("b", tarfile.REGTYPE, b"b" * (1 << 20)))
    for damaged in (
        data[:1536] + bytes(512) + data[2048:],
        data[:1536] + bytes(4096) + data[5632:],
        data + bytes(4 << 20) + data,
    ):
        with pytest.raises(VolumeError, match="data after its end"):
            await files.extract(chunks(damaged), target)


async def test_archive_without_entries_is_rejected(target: Path) -> None:
    """A tar that finds none of its files writes one, which must not replace a volume's content."""
    with pytest.raises(VolumeError, match="no entries"):
        await files.extract(chunks(make_archive()), target)


async def test_empty_volume_makes_a_valid_archive(source: Path, target: Path) -> None:
    source.chmod(0o700)
    await files.extract(files.archive(source), target)
    assert describe(target) == describe(source)


async def test_other_formats_are_rejected(target: Path) -> None:
    with pytest.raises(VolumeError, match="not look like a tar archive"):
        await files.extract(chunks(b"text " * 500_000), target)
    with pytest.raises(VolumeError, match="Archive is compressed; decompress it first"):
        await files.extract(chunks(gzip.compress(make_archive(("a", tarfile.REGTYPE, b"a")))), target)


async def test_file_that_changes_fails_the_archive(source: Path) -> None:
    (source / "log").write_bytes(b"x" * (8 << 20))
    async with aclosing(files.archive(source)) as archive:
        await anext(archive)
        os.truncate(source / "log", 1)
        with pytest.raises(VolumeError, match="use --stop"):
            [chunk async for chunk in archive]


async def test_abandoned_archive_ends_its_process(source: Path) -> None:
    (source / "large").write_bytes(b"x" * (8 << 20))
    children = Path(f"/proc/self/task/{os.getpid()}/children")
    before = children.read_text()
    async with aclosing(files.archive(source)) as archive:
        await anext(archive)
        await asyncio.sleep(0.1)  # let the pipe fill up
        assert children.read_text() != before
    assert children.read_text() == before


def test_full_disk_is_reported(source: Path, target: Path) -> None:
    (source / "large").write_bytes(b"x" * (8 << 20))
    script = (
        "import sys, uvloop, pathlib; from swarmpy.adapters.volumes import files\n"
        "source, target = map(pathlib.Path, sys.argv[1:])\n"
        "uvloop.run(files.extract(files.archive(source), target))"
    )
    small = ["unshare", "-m", "sh", "-c", 'mount -t tmpfs -o size=1m none "$0" && exec "$@"', target]
    result = subprocess.run(
        [*small, sys.executable, "-c", script, source, target], capture_output=True, text=True, check=False
    )
    assert "VolumeError: cannot extract the archive: tar: ./large: " in result.stderr
    assert "the disk is full" in result.stderr


def test_replace_needs_overwrite_for_data(source: Path, target: Path) -> None:
    (source / "new").touch()
    (target / "old").touch()
    with pytest.raises(OSError, match=os.strerror(errno.ENOTEMPTY)):
        files.replace_directory(source, target, overwrite=False)
    files.replace_directory(source, target, overwrite=True)
    assert (os.listdir(source), os.listdir(target)) == (["old"], ["new"])
