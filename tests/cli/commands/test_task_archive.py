"""The archives of `swarmpy cp`: a round trip, and members that must not leave the destination."""

import io
import os
import tarfile
from pathlib import Path

import pytest

from swarmpy.cli.commands.task_access import archive
from swarmpy.cli.parser.definitions import CommandError

FILE, DIRECTORY, SYMLINK, LINK = tarfile.REGTYPE, tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE


def member(name: str, kind: bytes = FILE, link: str = "", mode: int = 0o755) -> bytes:
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.mode, info.size = kind, link, mode, 512 if kind == FILE else 0
    return info.tobuf() + b"x" * info.size


def extract(target: Path, *members: bytes) -> list[str]:
    warnings: list[str] = []
    archive.extract(io.BytesIO(b"".join(members)), str(target), strip=1, warn=warnings.append)
    return warnings


def test_round_trip_keeps_links_modes_and_times(tmp_path: Path) -> None:
    source, name = tmp_path / "source", os.fsdecode(b"\xff" + b"long" * 50)
    (source / "sub").mkdir(parents=True)
    (source / "sub" / name).write_bytes(content := os.urandom(600_001))
    (source / "twin").hardlink_to(source / "sub" / name)
    (source / "link").symlink_to("/absolute")
    os.utime(source / "sub", (1000, 1000))
    (source / "sub").chmod(0o750)
    extract(copy := tmp_path / "copy", *archive.pack(str(source), "any"))
    assert (copy / "sub" / name).read_bytes() == content
    assert (copy / "twin").samefile(copy / "sub" / name)
    assert os.readlink(copy / "link") == "/absolute"
    assert ((copy / "sub").stat().st_mode & 0o777, (copy / "sub").stat().st_mtime) == (0o750, 1000)


@pytest.mark.parametrize(
    "members",
    [
        [member("d/../outside/file")],
        [member("d/up", SYMLINK, "../outside"), member("d/up/file")],
        [member("d/up", SYMLINK, "../outside"), member("d/up", DIRECTORY, mode=0o777)],
        [member("d/hard", LINK, "d/../outside/file")],
        [member("d/up", SYMLINK, "../outside"), member("d/hard", LINK, "d/up/file")],
        [member("d", SYMLINK, "outside"), member("d/file")],
    ],
)
def test_members_cannot_leave_the_destination(tmp_path: Path, members: list[bytes]) -> None:
    (outside := tmp_path / "outside").mkdir(0o700)
    (outside / "file").write_text("kept")
    with pytest.raises(CommandError):
        extract(tmp_path / "target", member("d", DIRECTORY), *members)
    assert ((outside / "file").read_text(), (outside / "file").stat().st_nlink) == ("kept", 1)
    assert outside.stat().st_mode & 0o777 == 0o700


def test_a_file_replaces_a_link_and_gains_no_privileges(tmp_path: Path) -> None:
    (tmp_path / "kept").write_text("kept")
    (target := tmp_path / "target").mkdir(0o700)
    members = [
        member("d", DIRECTORY, mode=0o777),
        member("d/a", SYMLINK, "../kept"),
        member("d/a", mode=0o6755),
    ]
    warnings = extract(target, *members, member("d/disk", tarfile.BLKTYPE))
    assert (tmp_path / "kept").read_text() == "kept"
    assert [path.lstat().st_mode & 0o7777 for path in (target, *target.iterdir())] == [0o700, 0o755]
    assert warnings == ["skipped d/disk: device files are not copied"]


def test_a_truncated_file_leaves_the_old_one(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("old")
    with pytest.raises(CommandError, match="invalid"):
        extract(tmp_path / "file", member("file")[:-1])
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
