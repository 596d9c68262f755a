"""`FileBlobStore`: blobs as files that are named after their digest.

A blob is written under `tmp/` and renamed into `sha256/` once it is on disk, so a file there is complete.
"""

import asyncio
import hashlib
import logging
import os
import secrets
import shutil
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.images import DIGEST
from swarmpy.model.objects import Blob, Image
from swarmpy.ports import MAX_CHUNK_BYTES
lazy from swarmpy.features.images.adapter import layers

logger = logging.getLogger(__name__)

RESERVED_BYTES = 256 << 20
"""Disk space that images leave free, because the Raft log is on the same file system."""
SYNC_BYTES = 32 << 20
"""Bytes between flushes of a blob. One large flush would delay the Raft log's."""


class FileBlobStore:
    """Implements `BlobStore` in `directory`, which is created by the first write."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._blobs = directory / "sha256"
        self._tmp = directory / "tmp"
        self._holds = 0
        self.generation = 0
        self.on_change: Callable[[], None] = lambda: None

    @property
    def is_used(self) -> bool:
        """Whether anything has ever been written."""
        return self._directory.exists()

    def digests(self) -> set[str]:
        """Return the digests of the stored blobs."""
        with self.disk_errors(), suppress(FileNotFoundError):
            return set(filter(DIGEST.fullmatch, (f"sha256:{path.name}" for path in self._blobs.iterdir())))
        return set()

    @contextmanager
    def hold(self) -> Iterator[None]:
        """Keep `sweep` from removing anything during the block."""
        self._holds += 1
        try:
            yield
        finally:
            self._holds -= 1
            self.generation += 1
            if not self._holds:
                self.on_change()

    async def read(self, digest: str) -> AsyncGenerator[bytes]:
        """Yield a blob's content."""
        with self.disk_errors(), self.path(digest).open("rb", buffering=0) as file:
            while block := await asyncio.to_thread(file.read, 4 * MAX_CHUNK_BYTES):
                for start in range(0, len(block), MAX_CHUNK_BYTES):
                    yield block[start : start + MAX_CHUNK_BYTES]

    async def write(self, blob: Blob, chunks: AsyncIterator[bytes]) -> None:
        """Store a blob durably, or nothing if `chunks` raises."""
        with self.disk_errors(), self.staging() as directory:
            self.check_space(blob.size)
            with (directory / "blob").open("wb") as file:
                async for data in chunks:
                    await asyncio.to_thread(append, file, data)
            await asyncio.to_thread(self.commit, directory / "blob", blob.digest)

    async def verify(self, digest: str) -> None:
        """Remove the blob if its content does not have its digest."""

        def is_intact() -> bool:
            with self.path(digest).open("rb") as file:
                return f"sha256:{hashlib.file_digest(file, 'sha256').hexdigest()}" == digest

        with self.disk_errors(), suppress(FileNotFoundError):
            if not await asyncio.to_thread(is_intact):
                logger.warning("corrupt image blob removed: digest=%s", digest)
                self.path(digest).unlink()
                self.on_change()

    async def changed_files(
        self, old: Image, new: Image, folders: Collection[str], seconds: float
    ) -> list[str]:
        """Return the files below `folders` that differ between two images."""
        return await asyncio.to_thread(layers.changed_files, self.path, old, new, folders, seconds)

    async def sweep(self, keep: Collection[str]) -> None:
        """Remove all other blobs and all unfinished writes, unless there is a hold."""
        if self._holds or not self.is_used:
            return
        with self.disk_errors():
            self._tmp.mkdir(exist_ok=True)
            # Renaming is quick, so the blobs are gone before another push can count on them.
            for digest in self.digests().difference(keep):
                self.path(digest).rename(self._tmp / secrets.token_hex(8))
            await asyncio.to_thread(_remove, list(self._tmp.iterdir()))

    # ------------------------------------------------------------ blocking, also for the export

    def path(self, digest: str) -> Path:
        """Return the path of a blob."""
        if not DIGEST.fullmatch(digest):
            raise InvalidArgument(f"invalid blob digest {digest[:80]!r}")
        return self._blobs / digest.removeprefix("sha256:")

    @contextmanager
    def staging(self) -> Iterator[Path]:
        """Create a directory for unfinished blobs for the duration of the block."""
        directory = self._tmp / secrets.token_hex(8)
        for path in (self._directory, self._blobs, self._tmp, directory):
            path.mkdir(mode=0o700, exist_ok=True)
        try:
            yield directory
        finally:
            _remove([directory])

    def check_space(self, size: int) -> None:
        """Raise FailedPrecondition unless `size` more bytes fit."""
        if (free := shutil.disk_usage(self._directory).free) < size + RESERVED_BYTES:
            raise FailedPrecondition(
                f"{self._directory} has {free >> 20} MiB free, but the image needs {size >> 20} MiB more and "
                f"{RESERVED_BYTES >> 20} MiB are reserved: free some space, or run 'swarmpy image prune'"
            )

    def commit(self, staged: Path, digest: str) -> None:
        """Flush a staged file and make it the blob `digest`."""
        _sync(staged)
        staged.rename(self.path(digest))
        for directory in (self._blobs, self._directory, self._directory.parent):
            _sync(directory)

    @contextmanager
    def disk_errors(self) -> Iterator[None]:
        """Convert the block's OSError to a ClusterError."""
        try:
            yield
        except OSError as error:
            raise FailedPrecondition(
                f"cannot use the image store {error.filename or self._directory}: {error.strerror}"
            ) from error


def append(file: BinaryIO, data: bytes) -> None:
    """Write to a staged blob, and flush it every `SYNC_BYTES`."""
    file.write(data)
    if file.tell() % SYNC_BYTES < len(data):
        os.fdatasync(file.fileno())


def _sync(path: Path) -> None:
    descriptor = os.open(path, os.O_RDONLY)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def _remove(paths: list[Path]) -> None:
    for path in paths:
        if path.is_dir():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)
