"""ports.BindSources on the host's file system."""

import asyncio
import hashlib
import os
import stat
from collections import deque
from collections.abc import Iterator
from itertools import islice
from pathlib import Path

from swarmpy.adapters.linux.file_systems import file_system_type
from swarmpy.model import storage
from swarmpy.model.labels.volumes import PLACEHOLDER_FILES
from swarmpy.model.limits import MAX_FILE_BYTES
from swarmpy.model.streams.bind_sources import Source

MAX_ENTRIES, MAX_ENTRY_BYTES = 500, 64 * 1024
"""How many entries of a directory are hashed, and the size up to which a file in it is read."""
PLACEHOLDERS = PLACEHOLDER_FILES | {"lost+found"}
"""Entries that an otherwise empty directory may have."""


class HostBindSources:
    """Implements ports.BindSources. Each call runs in a thread, because a network file system can hang."""

    async def inspect(self, path: str, *, details: bool) -> Source:
        """Describe `path`."""
        return await asyncio.to_thread(_inspect, Path(path), details)

    async def create(self, path: str) -> None:
        """Create the directory as the Engine would: owned by root, with mode 0755."""
        await asyncio.to_thread(_create, Path(path))


def _create(path: Path) -> None:
    for directory in (*reversed(path.parents), path):
        if not directory.is_dir():
            directory.mkdir(exist_ok=True)
            directory.chmod(0o755)  # whatever the daemon's umask


def _inspect(path: Path, details: bool) -> Source:
    try:
        found = path.stat()
    except FileNotFoundError, NotADirectoryError:
        return Source()
    is_file = stat.S_ISREG(found.st_mode)
    if not is_file and not stat.S_ISDIR(found.st_mode):
        return Source(kind="other")
    if not details:
        return Source(kind="file" if is_file else "directory")
    shared = storage.is_network(file_system_type(path))
    if is_file:
        digest = hashlib.sha256(_content(path, MAX_FILE_BYTES["config"])).hexdigest()
        return Source(kind="file", empty=not found.st_size, shared=shared, digest=digest)
    entries = list(islice(_walk(path), MAX_ENTRIES))
    total = hashlib.sha256()
    for entry in entries:
        content = b"" if entry.is_symlink() else _content(entry, MAX_ENTRY_BYTES)
        total.update(os.fsencode(entry.relative_to(path)) + b"\0" + hashlib.sha256(content).digest())
    return Source(kind="directory", empty=not entries, shared=shared, digest=total.hexdigest())


def _walk(root: Path) -> Iterator[Path]:
    """Yield the entries below `root` breadth first, because databases keep their control files at the top."""
    queue = deque([root])
    while queue:
        directory = queue.popleft()
        try:
            names = sorted(set(os.listdir(directory)) - PLACEHOLDERS)
        except OSError:
            if directory == root:
                raise
            continue  # a running task may have removed it
        for entry in (directory / name for name in names):
            yield entry
            if not entry.is_symlink() and entry.is_dir():
                queue.append(entry)


def _content(path: Path, limit: int) -> bytes:
    """Return a regular file's content, or its size and time if it is over `limit` bytes."""
    try:
        found = path.stat()
        if not stat.S_ISREG(found.st_mode) or not found.st_size:  # files in /proc have no size, and may block
            return b""
        if found.st_size > limit:
            return f"{found.st_size} {int(found.st_mtime)}".encode()
        with path.open("rb") as file:
            return file.read(limit)
    except OSError:
        return b""
