"""The interfaces to pushed images: a manager's store of their blobs, and the images in the local Engine."""

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Collection, Sequence
from contextlib import AbstractContextManager
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model.objects import Blob, Image

ReadBlob = Callable[[Blob], AsyncGenerator[bytes]]
"""Yields a blob's content, and raises a ClusterError at the end if it does not have the blob's digest."""


class BlobStore(Protocol):
    """Configurations and layers on disk, by digest. A failure of the disk is a `ClusterError`."""

    on_change: Callable[[], None]
    """Called when the last hold ends, and when a corrupt blob is removed."""
    generation: int
    """The number of holds that have ended."""

    @property
    def is_used(self) -> bool:
        """Whether anything has ever been written."""

    def digests(self) -> set[str]:
        """Return the digests of the stored blobs."""

    def hold(self) -> AbstractContextManager[None]:
        """Keep `sweep` from removing anything during the block, as a push needs until it is recorded."""

    def read(self, digest: str) -> AsyncGenerator[bytes]:
        """Yield a blob, unverified, in chunks of at most `MAX_CHUNK_BYTES`."""

    async def write(self, blob: Blob, chunks: AsyncIterator[bytes]) -> None:
        """Store a blob durably, or nothing if `chunks` raises. The caller verifies the content."""

    async def verify(self, digest: str) -> None:
        """Remove the blob if its content does not have its digest."""

    async def changed_files(
        self, old: Image, new: Image, folders: Collection[str], seconds: float
    ) -> list[str]:
        """Return the sorted paths of the files below `folders` that differ between two images.

        Raises ClusterError if that cannot be told within `seconds`.
        """

    async def sweep(self, keep: Collection[str]) -> None:
        """Remove all other blobs and all unfinished writes, unless there is a hold."""


@dataclass(frozen=True, slots=True)
class LocalImage:
    """An image in the Engine. `image_id` is its ID in the cluster, or "" if only an export can tell."""

    engine_id: str
    image_id: str
    size: int


class EngineImages(Protocol):
    """The local Engine's images. All methods raise `EngineError`."""

    async def inspect(self, name: str) -> LocalImage:
        """Return the image with this name."""

    async def inspect_of_task(self, task_id: str) -> LocalImage:
        """Return the image from which a task's container was created."""

    async def export(self, local: LocalImage, progress: Callable[[int], None]) -> Image:
        """Copy an image to the blob store, which the caller holds. `progress` gets the bytes read so far."""

    async def export_platforms(self, local: LocalImage, progress: Callable[[int], None]) -> list[Image]:
        """Like `export`, for each platform that the Engine has of the image. The Engine's own is first."""

    async def tag(self, local: LocalImage, image_id: str) -> None:
        """Mark a local image as the pushed image `image_id`, so that it need not be loaded."""

    async def pushed(self) -> list[str]:
        """Return the IDs of the pushed images that the Engine has."""

    async def reusable_layers(self) -> list[Sequence[str]]:
        """Return the diff IDs of each image whose layers a `load` may leave out."""

    async def load(self, image: Image, blobs: Sequence[Blob], read: ReadBlob) -> None:
        """Load an image from `blobs`, which may lack layers that the Engine has. Errors of `read` pass."""

    async def remove(self, image_id: str) -> None:
        """Remove a pushed image with the containers of finished tasks on it. Its other tags keep it."""


@dataclass(frozen=True, slots=True)
class ImagePorts:
    """A node's access to images."""

    store: BlobStore
    engine: EngineImages
