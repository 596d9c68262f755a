"""The interface to the volumes of the local Engine and the files in them."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from swarmpy.model.streams.volumes import ImportParams, LocalVolume


class VolumeError(Exception):
    """A volume's files could not be read or written. The message is user-facing."""


class StagedVolume(Protocol):
    """Space for a volume's future content, on the volumes' file system but mounted by no container."""

    async def extract(self, archive: AsyncIterator[bytes]) -> None:
        """Consume a tar archive, and return once its files are on disk. A truncated one is an error."""

    async def commit(self, target: ImportParams) -> None:
        """Make the files the content of the `target` volume, atomically and durably.

        A missing volume is created. One that is not empty is an error without `target.overwrite`.
        """


class Volumes(Protocol):
    """A node's volumes. All methods raise `VolumeError` or `EngineError`.

    Those that take a `LocalVolume` need one that is `on_disk`.
    """

    async def find(self, name: str = "") -> list[LocalVolume]:
        """Return the volume `name`, or all volumes, with their containers but without sizes."""

    async def size(self, volume: LocalVolume) -> int:
        """Return the bytes of disk space that the volume uses. This reads all of its directories."""

    async def is_empty(self, volume: LocalVolume) -> bool:
        """Return whether the volume has no files."""

    async def remove(self, name: str) -> None:
        """Remove a volume that no container refers to."""

    def archive(self, volume: LocalVolume) -> AsyncGenerator[bytes, None]:
        """Yield the volume's files as a tar archive, in chunks of at most `MAX_CHUNK_BYTES`."""

    def stage(self, size: int) -> AbstractAsyncContextManager[StagedVolume]:
        """Create staging space for the block. It is an error if fewer than `size` bytes are free."""

    async def remove_abandoned(self) -> None:
        """Remove the staging space that an earlier daemon left behind."""
