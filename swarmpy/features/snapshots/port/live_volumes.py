"""The interface for reading volumes consistently while containers write to them."""

import asyncio
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from typing import Protocol
from weakref import WeakValueDictionary

from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.ports.volumes import VolumeError


class DisturbedError(VolumeError):
    """A volume or its writers changed at the wrong moment. Another attempt may succeed."""


class FreezeTimeoutError(VolumeError):
    """The last changes could not be copied within the freeze's time limit."""


class NoRoomError(VolumeError):
    """A local copy does not fit on its disk."""


@dataclass(frozen=True, slots=True)
class Writer:
    """A running container and the volumes that it mounts read-write. Only a task has a `service_id`."""

    id: str
    name: str
    service_id: str
    volumes: frozenset[str]
    started_at: str
    paused: bool = False


class CopyLocks:
    """Lets one request at a time change a volume's copy. A former leader's request may still be ending."""

    def __init__(self) -> None:
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    @asynccontextmanager
    async def held(self, names: Iterable[str]) -> AsyncIterator[None]:
        """Hold the volumes' locks during the block."""
        async with AsyncExitStack() as locks:
            for name in sorted(set(names)):
                await locks.enter_async_context(self._locks.setdefault(name, asyncio.Lock()))
            yield


class Freeze(Protocol):
    """The last pass of the copies of some volumes."""

    async def begin(self) -> None:
        """Pause the writers. They continue at `end`, at the time limit, or when the daemon dies."""

    async def copy(self) -> None:
        """Make the copies equal to the volumes."""

    async def end(self) -> float:
        """Let the writers continue, and return the seconds for which they were paused.

        Raises `VolumeError` unless they were paused all that time.
        """


class Binds(Protocol):
    """The sources of bind mounts, as volumes named by their path. Raises `VolumeError` or `EngineError`."""

    async def find(self, path: str, *, measure: bool) -> LocalVolume | None:
        """Describe a bind source, or return None if it does not exist.

        A socket, a system folder, and a folder of the Engine or of the daemon are not `on_disk`. With
        `measure`, the result has the source's size, or else the type of its network file system as an option.
        """

    def attached(self, path: str) -> AbstractAsyncContextManager[LocalVolume]:
        """Let `LiveVolumes` read the source during the block, without the mounts below it."""

    def bound(self, volume: LocalVolume) -> AbstractAsyncContextManager[LocalVolume]:
        """As `attached`, for the folder that a volume is bound to. It keeps the volume's name."""

    async def define(self, target: ImportParams) -> None:
        """Create a volume in the Engine that is bound to a host folder, unless the volume exists."""

    async def remove_copies(self, keep: Collection[str]) -> None:
        """Remove the local copies of all sources but `keep`."""

    async def check_target(self, target: ImportParams) -> object:
        """Raise unless the source may be replaced: AlreadyExists if it has data that must stay."""

    async def replace(self, target: ImportParams, staged: str) -> None:
        """Replace the source's files with those in `staged`.

        After Unavailable, they may be partly replaced.
        """


class LiveVolumes(Protocol):
    """Local copies of volumes, and their writers. All methods raise `VolumeError` or `EngineError`."""

    @property
    def binds(self) -> Binds:
        """The sources of bind mounts."""

    @property
    def locks(self) -> CopyLocks:
        """The locks of the copies."""

    def cpu_time(self) -> float:
        """Return the CPU seconds that this node's ended child processes have used."""

    async def writers(self, names: Collection[str]) -> list[Writer]:
        """Return the writers of any of the volumes, sorted by ID."""

    async def run_command(self, writer: Writer, command: str) -> None:
        """Run a shell command in a container, after any earlier run of it has ended. It must exit with 0."""

    async def fingerprint(self, volume: LocalVolume, quiet: float) -> str:
        """Return a value that any later change to the volume alters. Return "" if the file system has no such
        value, or if the volume changed in the last `quiet` seconds, which is 0 if it has no writers.
        """

    async def has_copy(self, volume: LocalVolume) -> bool:
        """Return whether the volume has a copy, however old."""

    def directory(self, volume: LocalVolume, *, copy: bool) -> str:
        """Return the directory whose entry `DATA_DIRECTORY` is the volume, or its copy."""

    def reserving(self, volumes: Sequence[LocalVolume]) -> AbstractAsyncContextManager[None]:
        """Keep the volumes' copies during the block. At other times, they are removed when the space is
        needed.

        If the disk is about to fill, the block is cancelled, the copies without a record are removed, and
        this raises.
        """

    def uploading(self, volume: LocalVolume) -> AbstractAsyncContextManager[None]:
        """Keep a held copy during the block.

        If the disk is about to fill, the block is cancelled and this raises. Otherwise the upload's own files
        could fill the disk, and cause the copy to be removed.
        """

    async def update_copy(self, volume: LocalVolume, progress: Callable[[int], None]) -> None:
        """Make one pass that updates the volume's copy, and report the bytes done.

        The copy is not exact while the volume has writers. Removing the volume also removes its copy.
        """

    def revisiting(self, volume: LocalVolume) -> AbstractAsyncContextManager[None]:
        """Make restic's next run read again the files that may change unnoticed while the block
        reads them.
        """

    def freeze(
        self, volumes: Sequence[LocalVolume], writers: Sequence[Writer], limit: float
    ) -> AbstractAsyncContextManager[Freeze]:
        """Prepare a freeze of at most `limit` seconds. It ends with the block at the latest."""

    async def remove_copy(self, volume: LocalVolume) -> None:
        """Remove the volume's copy, if it has one. Its record stays."""

    async def read_record(self, volume: LocalVolume) -> CopyRecord | None:
        """Return the record that holds the volume's copy, if it has a readable one."""

    async def write_record(self, volume: LocalVolume, record: CopyRecord) -> None:
        """Replace the record, atomically and durably. What has been copied is flushed first."""

    async def forget_record(self, volume: LocalVolume) -> None:
        """Delete the record, durably. This works on a full disk."""

    async def set_aside(self, volume: LocalVolume, number: int) -> None:
        """Move the present copy and its record aside as `number` (see `LocalVolume.aside`), to allow a new
        copy.
        """

    async def asides(self, volume: LocalVolume) -> list[int]:
        """Return the numbers of the volume's copies that were set aside."""

    async def write_back(self, volume: LocalVolume) -> None:
        """Overwrite the volume in place with the files of its copy, which needs no space for a third copy.

        After Unavailable, the volume may have only some of those files. The call may be repeated.
        """
