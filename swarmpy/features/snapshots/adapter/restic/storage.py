"""The files of a storage as the gateway sees them, by their paths in restic's REST protocol."""

from abc import ABC, abstractmethod
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import IO, NamedTuple

import msgspec

from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model import decoding

MAX_UPLOADS = 8
"""How many files are on their way to one storage. A part of each is in memory."""


class _File(msgspec.Struct):
    name: str
    size: int


class Download(NamedTuple):
    """The reply to a read. `size` is that of the content, also for HEAD, or None if it is not known."""

    status: int
    size: int | None
    chunks: AsyncIterator[bytes]


class Storage(ABC):
    """Implemented with rclone, and for the built-in repository. Its methods raise ResticError."""

    location: str
    ended = False
    """Whether it has stopped serving."""

    @abstractmethod
    def error(self) -> ResticError:
        """Return the best explanation of a request that has just failed."""

    @abstractmethod
    def download(
        self, method: str, path: str, byte_range: str = ""
    ) -> AbstractAsyncContextManager[Download | None]:
        """Yield the reply to GET or HEAD, or None if there is no such file."""

    @abstractmethod
    async def write(self, path: str, body: IO[bytes]) -> None:
        """Store the file REPOSITORY/KIND/NAME. It gets that name only when all of it is there."""

    @abstractmethod
    async def move(self, source: str, target: str) -> None:
        """Rename a file."""

    @abstractmethod
    async def remove(self, path: str) -> None:
        """Remove a file, if it exists."""

    async def read(self, path: str, byte_range: str = "") -> bytes | None:
        """Return a small file, a part of a file or a listing, or None if there is no such file."""
        async with self.download("GET", path, byte_range) as reply:
            return None if reply is None else b"".join([data async for data in reply.chunks])

    async def size(self, path: str) -> int | None:
        """Return the length of a file, or None if there is none."""
        async with self.download("HEAD", path) as reply:
            return None if reply is None else reply.size

    async def sizes(self, directory: str) -> dict[str, int]:
        """Return the lengths of all files below a directory, which need not exist, by name."""
        try:
            files = decoding.from_json(await self.read(f"{directory}/") or b"", list[_File])
        except msgspec.MsgspecError as error:
            raise ResticError(f"cannot understand the storage's listing: {error}") from None
        return {file.name: file.size for file in files}
