"""The interface to the volumes of the local Engine and the files in them."""

from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import NamedTuple, Protocol

from swarmpy.model.objects import ForeignWriter
from swarmpy.model.streams.volumes import ImportParams, LocalVolume, Mark, Pass
from swarmpy.plan.agent.tasks.hostnames import Record
from swarmpy.plan.agent.tasks.mounts import DatabaseLink, VolumeFolders


class VolumeError(Exception):
    """A volume's files could not be read or written. The message is user-facing."""


class ImagePath(NamedTuple):
    """The files that an image has at a path.

    Several services can share a named volume, and each tracks its own image's files there. `owner` names the
    service.
    """

    image_id: str
    path: str
    owner: str = ""


class CopyLink(Protocol):
    """The connection between the two ends of one pass of an incremental copy.

    Each end writes b"" last and reads until it gets b"", even if its part of the pass fails.
    """

    async def read(self) -> bytes:
        """Return the next bytes from the other end."""

    async def write(self, data: bytes) -> None:
        """Send at most `MAX_CHUNK_BYTES` to the other end, waiting under backpressure."""

    def report(self, size: int) -> None:
        """Report the bytes of files that the target has processed so far."""


class StagedVolume(Protocol):
    """Space for a volume's future content, on the volumes' file system but mounted by no container."""

    async def extract(self, archive: AsyncIterator[bytes], replaced: LocalVolume | None = None) -> None:
        """Consume a tar archive, and return once its files are on disk. A truncated archive is an error.

        If the archive has no entry for its top folder, that folder gets the owner and mode of the volume
        `replaced`.
        """

    async def receive(self, link: CopyLink, kind: Pass, basis: LocalVolume | None = None) -> None:
        """Run the target's end of a pass. After `Pass.VERIFY`, the files equal the source's and are on disk.

        Data that the volume `basis` has too is not transferred. That volume is only read.
        """

    async def fill(self, write: Callable[[str], Awaitable[None]], entry: str) -> None:
        """Call `write` with the staging directory's path, and return once its files are on disk.

        `write` must create the subdirectory `entry` there. That subdirectory becomes the volume's content,
        and the volume gets its owner and mode.
        """

    async def size(self) -> int:
        """Return the bytes that have been staged so far."""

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

    async def foreign_writers(self, cluster_id: str) -> list[ForeignWriter]:
        """Return the volumes and paths that running containers mount writable, except this cluster's tasks.

        A volume that is bound to a folder is listed twice: under its name and under the folder's path.
        """

    async def exists(self, name: str) -> bool:
        """Return whether the volume exists. Unlike `find`, this fails if its plugin does."""

    async def size(self, volume: LocalVolume) -> int:
        """Return the bytes of disk space that the volume uses. This reads all of its directories."""

    async def copies_size(self, volume: LocalVolume) -> int:
        """Return the bytes of the copies that snapshots and checkpoints keep beside the volume."""

    async def is_empty(self, volume: LocalVolume) -> bool:
        """Return whether the volume has no files."""

    async def adopt_image_files(self, name: str, files_of: ImagePath) -> None:
        """Record which files of a volume the Engine copied from an image, unless that is on record."""

    async def update_image_files(self, name: str, files_of: ImagePath, *, removes: bool = True) -> None:
        """Replace the files that an earlier image put in a volume with those of this image.

        The volume may be in use. Files that tasks have added, changed or deleted stay as they are. Without
        `removes`, files that the new image lacks are left for a later call to remove.
        """

    async def copy_folder(self, name: str, files_of: ImagePath, container_id: str) -> None:
        """Give a volume the files that the container `container_id` has at `files_of.path`.

        Files in that container's mounts are left out. The volume stays as it is if it has anything other than
        the files of its own image.
        """

    async def kept_files(self, name: str, owner: str) -> tuple[str, ...]:
        """Return the paths within the volume of files that stayed although the last image changed them."""

    async def is_written(self, name: str) -> bool:
        """Return whether the volume's files differ from the recorded ones. This is cheap enough to poll."""

    async def has_spare_room(self, name: str) -> bool:
        """Return whether the volume's disk can afford to keep data that no task needs."""

    async def create_folders(self, wanted: VolumeFolders) -> None:
        """Give a volume its folders and the files from its git commit.

        Any user may write to those folders and files, and to the top folder of a new volume.
        """

    async def create_scratch_folder(self, path: str) -> None:
        """Create a scratch bind source if it is missing. Any user may write to it."""

    async def link_database(self, container_id: str, link: DatabaseLink, supplied: Mapping[str, str]) -> None:
        """Create a database file if its volume is new, and its link in a container that has not started.

        `supplied` has the task's secrets, configs and bundles on the node, by their paths in the container.
        """

    async def read_hostnames(self, source: str) -> tuple[Record, ...]:
        """Return the hostnames that are stored with a volume or a bind source, which need not exist."""

    async def write_hostnames(self, source: str, records: Sequence[Record]) -> None:
        """Store hostnames with the data of a volume or bind source, if that is a directory of this node."""

    async def read_mark(self, volume: LocalVolume) -> Mark | None:
        """Return the volume's mark, or None if it has no readable one."""

    async def write_mark(self, name: str, mark: Mark) -> None:
        """Durably store a mark with a volume of the `local` driver, outside its data.

        Does nothing if the volume has a later mark. The mark is removed with the volume.
        """

    async def remove(self, name: str) -> None:
        """Remove a volume that no container refers to."""

    async def move_files(self, volume: LocalVolume, target: ImportParams) -> None:
        """Create the volume `target`, and exchange the files of the two, atomically and durably."""

    def archive(self, volume: LocalVolume) -> AsyncGenerator[bytes]:
        """Yield the volume's files as a tar archive, in chunks of at most `MAX_CHUNK_BYTES`."""

    async def check_incremental(self, source: LocalVolume | None = None) -> str:
        """Return why this node cannot receive an incremental copy, or send one of `source`, or else ""."""

    async def send(self, volume: LocalVolume, link: CopyLink, kind: Pass) -> None:
        """Run the source's end of a pass of an incremental copy."""

    def stage(self, size: int) -> AbstractAsyncContextManager[StagedVolume]:
        """Create staging space for the block. It is an error if fewer than `size` bytes are free."""

    async def remove_abandoned(self) -> None:
        """Remove the staging space that an earlier daemon left behind."""
