"""Directory trees with every type of file and metadata, and a description to compare them by."""

import os
import stat
import struct
from pathlib import Path

from swarmpy.ports import MAX_CHUNK_BYTES

CAP_NET_BIND_SERVICE = struct.pack("<5I", 0x2000001, 1 << 10, 0, 0, 0)
ACL = struct.pack("<I" + "HHi" * 5, 2, 1, 6, -1, 2, 4, 1234, 4, 4, -1, 16, 4, -1, 32, 0, -1)
"""Lets user 1234 read."""


def describe(root: Path) -> dict[str, object]:
    found: dict[str, object] = {}
    for path in (root, *root.rglob("*")):
        info = path.lstat()
        names = os.listxattr(path, follow_symlinks=False)
        xattrs = {name: os.getxattr(path, name, follow_symlinks=False) for name in names}
        content = path.read_bytes() if stat.S_ISREG(info.st_mode) else path.is_symlink() and path.readlink()
        metadata = (info.st_mode, info.st_uid, info.st_gid, info.st_nlink, info.st_mtime_ns)
        found[str(path.relative_to(root))] = (metadata, xattrs, content)
    return found


def fill(source: Path) -> None:
    """Create files of every type, with every kind of metadata."""
    (source / "dir").mkdir()
    for name in ("dir/data", "program", os.fsdecode(b"-not\nutf8 \xff: Cannot be"), "long" * 60):
        (source / name).write_bytes(os.urandom(MAX_CHUNK_BYTES + 1))
    os.link(source / "dir/data", source / "hard")
    (source / "relative").symlink_to("dir/data")
    (source / "absolute").symlink_to("/no/such/file")
    os.mkfifo(source / "fifo")
    with (source / "sparse").open("wb") as file:
        file.seek(16 << 20)
        file.write(b"end")
    for name, mode in ((".", 0o700), ("dir", 0o2750), ("program", 0o4755), ("hard", 0o400)):
        os.chown(source / name, 999, 70000)
        (source / name).chmod(mode)
    os.lchown(source / "absolute", 5, 6)
    for name in (".", "dir", "dir/data"):
        os.setxattr(source / name, "user.note", b"\0binary\n")
    os.setxattr(source / "program", "security.capability", CAP_NET_BIND_SERVICE)
