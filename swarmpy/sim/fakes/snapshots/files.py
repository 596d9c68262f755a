"""Simulated `StoredFiles`."""

import asyncio

from swarmpy.model.specs import SECOND
from swarmpy.model.streams.snapshot_store import File


class SimFiles:
    """One machine's files, on a disk of `capacity` bytes of which other files take `others`."""

    def __init__(self) -> None:
        self.stored: dict[str, tuple[bytes, int]] = {}
        """Content and time, by path."""
        self.capacity = 1 << 40
        self.others = 0
        self.destroyed: set[str] = set()
        """The names of the files that were lost with the disk."""

    def wipe(self) -> None:
        """Lose all files."""
        self.destroyed |= self.names()
        self.stored.clear()

    def names(self) -> set[str]:
        """Return the files' names without their folders."""
        return {path.rpartition("/")[2] for path in self.stored}

    async def list(self, folder: str) -> dict[str, File]:
        """See `StoredFiles.list`."""
        prefix = f"{folder.rstrip('/')}/" if folder else ""
        found = (item for item in self.stored.items() if item[0].startswith(prefix))
        return {path.removeprefix(prefix): File(len(data), time) for path, (data, time) in found}

    def location(self, folder: str) -> str:
        """See `StoredFiles.location`."""
        return f"/{folder}"

    async def read(self, path: str) -> bytes:
        """See `StoredFiles.read`."""
        if path not in self.stored:
            raise FileNotFoundError(path)
        return self.stored[path][0]

    async def write(self, path: str, data: bytes) -> None:
        """See `StoredFiles.write`."""
        self.stored[path] = data, round(asyncio.get_running_loop().time() * SECOND)

    async def remove(self, path: str) -> int:
        """See `StoredFiles.remove`."""
        content, _ = self.stored.pop(path, (b"", 0))
        return len(content)

    async def space(self) -> tuple[int, int]:
        """See `StoredFiles.space`."""
        return self.capacity, self.capacity - self.others - sum(len(data) for data, _ in self.stored.values())
