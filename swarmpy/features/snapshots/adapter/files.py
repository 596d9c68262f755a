"""`StoredFiles` in a directory, where plain restic can read each repository."""

import asyncio
import os
import shutil
from contextlib import suppress
from pathlib import Path

from swarmpy.model.streams.snapshot_store import File

_INCOMING = ".incoming"


class DirectoryFiles:
    """Implements `StoredFiles`. The caller writes and removes one file at a time."""

    def __init__(self, root: Path) -> None:
        self._root = root

    def location(self, folder: str) -> str:
        """Return a folder's absolute path."""
        return str(self._root.absolute() / folder)

    async def list(self, folder: str) -> dict[str, File]:
        """Return all files below a folder."""
        return await asyncio.to_thread(_list, self._root / folder)

    async def read(self, path: str) -> bytes:
        """Return a file's content."""
        return await asyncio.to_thread((self._root / path).read_bytes)

    async def write(self, path: str, data: bytes) -> None:
        """Store a file durably."""
        await asyncio.to_thread(self._write, Path(path), data)

    async def remove(self, path: str) -> int:
        """Remove a file, and the folders that this leaves empty. Return its size."""
        return await asyncio.to_thread(self._remove, Path(path))

    async def space(self) -> tuple[int, int]:
        """Return the size of the disk and its free bytes."""
        await asyncio.to_thread(self._root.mkdir, mode=0o700, exist_ok=True)
        usage = await asyncio.to_thread(shutil.disk_usage, self._root)
        return usage.used + usage.free, usage.free

    def _write(self, path: Path, data: bytes) -> None:
        incoming = self._root / _INCOMING
        _create_folder(self._root / path.parent)
        try:
            incoming.write_bytes(data)
            _flush(incoming)
            incoming.replace(self._root / path)
        finally:
            incoming.unlink(missing_ok=True)
        _flush(self._root / path.parent)

    def _remove(self, path: Path) -> int:
        size = 0
        with suppress(FileNotFoundError):
            size = (self._root / path).stat().st_size
            (self._root / path).unlink()
            _flush(self._root / path.parent)  # an index must not return after its packs are gone
        with suppress(OSError):
            for folder in path.parents[:-1]:
                (self._root / folder).rmdir()
        return size


def _list(top: Path) -> dict[str, File]:
    def fail(error: OSError) -> None:
        if not isinstance(error, FileNotFoundError):
            raise error

    found = {}
    for folder, _, names in os.walk(top, onerror=fail):
        for path in (f"{folder}/{name}" for name in names if name != _INCOMING):  # pathlib is too slow
            with suppress(FileNotFoundError):
                status = os.stat(path)
                found[path.removeprefix(f"{top}/")] = File(status.st_size, status.st_mtime_ns)
    return found


def _create_folder(path: Path) -> None:
    """Create a folder and those above it durably, unless they exist."""
    if not path.is_dir():
        _create_folder(path.parent)
        path.mkdir(exist_ok=True)
        _flush(path.parent)


def _flush(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
