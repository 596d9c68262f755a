"""Simulated `Volumes` and `BindSources`. A volume's content is one byte string, which is also its archive.

In a pass of an incremental copy, the target sends a checksum of each block that it has, and the source
answers with each block, or with a mark if the checksum matches.
"""

import asyncio
import hashlib
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

from swarmpy.model.objects import ForeignWriter
from swarmpy.model.streams.bind_sources import Source
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import ImportParams, LocalVolume, Mark, Pass, VolumeContainer
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL
from swarmpy.plan.agent.tasks.hostnames import Record
from swarmpy.plan.agent.tasks.mounts import DatabaseLink, VolumeFolders
from swarmpy.ports import MAX_CHUNK_BYTES, CopyLink, EngineError, StagedVolume, VolumeError
from swarmpy.ports.volumes import ImagePath
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.dockerd import Dockerd

BYTES_PER_SECOND = 1 << 20
"""The speed at which volumes are transferred."""
BLOCK_BYTES = 1 << 16
_SAME, _NEW, _END = b"=", b"+", b"."


def _blocks(content: bytes) -> list[bytes]:
    return [content[start : start + BLOCK_BYTES] for start in range(0, len(content), BLOCK_BYTES)]


def _digest(block: bytes) -> bytes:
    return hashlib.sha256(block).digest()


def mounted_volumes(container: Container) -> list[str]:
    """Return the names of the volumes that a container mounts."""
    mounts = container.mounts
    return [mount["Source"] for mount in mounts if mount.get("Type") == "volume" and mount.get("Source")]


@dataclass(slots=True)
class VolumeStorage:
    """One machine's volumes, which outlive its processes."""

    content: dict[str, bytes] = field(default_factory=dict)
    labels: dict[str, dict[str, str]] = field(default_factory=dict)
    options: dict[str, dict[str, str]] = field(default_factory=dict)
    marks: dict[str, Mark] = field(default_factory=dict)
    hostnames: dict[str, tuple[Record, ...]] = field(default_factory=dict)
    """The stored hostnames, by volume or bind source.

    Unlike on a real node, they do not move with a volume.
    """
    folders: dict[str, bytes] = field(default_factory=dict)
    """The content of bind sources, by path."""
    staging: list[_Staging] = field(default_factory=list)
    exchanges: dict[str, int] = field(default_factory=dict)
    """By volume, how often a checkpoint has been restored into it."""
    holds: dict[str, CopyRecord] = field(default_factory=dict)
    """The records of the local copies."""
    free_bytes: int = 1 << 40
    has_rsync: bool = True

    def disk_of(self, source: str) -> dict[str, bytes]:
        """Return `folders` for a path, and `content` for a volume's name."""
        return self.folders if source.startswith("/") else self.content

    def staged(self, path: str) -> bytes:
        """Return what the staging space with this directory has."""
        (staging,) = (one for one in self.staging if path.startswith(f"{one.path}/"))
        return staging.data

    def create_mounted(self, container: Container) -> None:
        """Label the volumes that the Engine creates for a container."""
        for mount in (one for one in container.mounts if one.get("Type") == "volume" and one.get("Source")):
            self.labels.setdefault(mount["Source"], dict(mount.get("VolumeOptions", {}).get("Labels", {})))


@dataclass(slots=True, eq=False)
class _Staging:
    storage: VolumeStorage
    owner: SimVolumes
    data: bytes = b""

    @property
    def path(self) -> str:
        """The name by which a simulated program finds it in `VolumeStorage.staging`."""
        return f"/staging/{id(self)}"

    async def extract(self, archive: AsyncIterator[bytes], replaced: LocalVolume | None = None) -> None:
        async for chunk in archive:
            self.data += chunk
            if len(self.data) > self.storage.free_bytes:
                raise VolumeError("cannot extract the archive: No space left on device")

    async def receive(self, link: CopyLink, kind: Pass, basis: LocalVolume | None = None) -> None:
        old = _blocks(self.storage.content.get(basis.name, b"") if basis else self.data)
        for block in old:
            await link.write(_digest(block))
        await link.write(_END)
        new: list[bytes] = []
        while data := await link.read():
            new.append(old[len(new)] if data == _SAME else data.removeprefix(_NEW))
            link.report((len(new) - 1) * BLOCK_BYTES + len(new[-1]))
        await link.write(b"")
        self.data = b"".join(new)
        if len(self.data) > self.storage.free_bytes:
            raise VolumeError("cannot write the copy: No space left on device")

    async def fill(self, write: Callable[[str], Awaitable[None]], entry: str) -> None:
        await write(self.path)

    async def size(self) -> int:
        return len(self.data)

    async def commit(self, target: ImportParams) -> None:
        name = target.name
        if self.storage.content.get(name) and not target.overwrite:
            raise VolumeError(f"cannot replace the content of volume {name}: Directory not empty")
        if name not in self.storage.content:
            self.storage.labels[name], self.storage.options[name] = dict(target.labels), dict(target.options)
        self.storage.content[name] = self.data


class SimBindSources:
    """The folders in `storage`. Every other path is an empty folder."""

    def __init__(self, storage: VolumeStorage) -> None:
        self._storage = storage

    async def inspect(self, path: str, *, details: bool) -> Source:
        """Describe a folder."""
        content = self._storage.folders.get(path, b"")
        if not details:
            return Source(kind="directory")
        return Source(kind="directory", empty=not content, digest=_digest(content).hex())

    async def create(self, path: str) -> None:
        """Do nothing, because every folder exists."""


class SimVolumes:
    """One process's access to the volumes in `storage`."""

    def __init__(self, storage: VolumeStorage, dockerd: Dockerd) -> None:
        self._storage = storage
        self._dockerd = dockerd

    async def find(self, name: str = "") -> list[LocalVolume]:
        """Return the volume `name`, or all volumes. As in Docker, mounting a volume creates it."""
        for container in self._dockerd.containers.values():
            for mounted in mounted_volumes(container):
                self._storage.content.setdefault(mounted, b"")
        return [
            LocalVolume(
                name=key,
                mountpoint=f"/volumes/{key}/_data",
                on_disk="device" not in self._storage.options.get(key, {}),
                labels=self._storage.labels.get(key, {}),
                options=self._storage.options.get(key, {}),
                containers=self._containers(key),
            )
            for key in sorted(self._storage.content)
            if name in ("", key)
        ]

    async def foreign_writers(self, cluster_id: str) -> list[ForeignWriter]:
        """Return what the running containers that are no tasks of this cluster mount writable."""
        return [
            ForeignWriter(mount["Source"], item.name, item.labels.get("com.docker.compose.project", ""))
            for item in self._dockerd.containers.values()
            if item.state == "running" and item.labels.get(CLUSTER_LABEL) != cluster_id
            for mount in item.mounts
            if mount.get("Source") and not mount.get("ReadOnly")
        ]

    async def exists(self, name: str) -> bool:
        """Return whether the volume exists."""
        return bool(await self.find(name))

    def _containers(self, name: str) -> tuple[VolumeContainer, ...]:
        return tuple(
            VolumeContainer(
                id=item.id,
                name=item.name,
                running=item.state == "running",
                task_id=item.task_id,
            )
            for item in self._dockerd.containers.values()
            if name in mounted_volumes(item)
        )

    async def size(self, volume: LocalVolume) -> int:
        """Return the length of the volume's content."""
        return len(self._storage.disk_of(volume.name)[volume.name])

    async def copies_size(self, _volume: LocalVolume) -> int:
        """Return 0: simulated copies take no space."""
        return 0

    async def is_empty(self, volume: LocalVolume) -> bool:
        """Return whether the volume has no content."""
        return not self._storage.content[volume.name]

    async def adopt_image_files(self, name: str, files_of: ImagePath) -> None:
        """Do nothing, because a simulated image has no files."""

    async def update_image_files(self, name: str, files_of: ImagePath, *, removes: bool = True) -> None:
        """Do nothing, because a simulated image has no files."""

    async def copy_folder(self, name: str, files_of: ImagePath, container_id: str) -> None:
        """Do nothing, because a simulated container has no files."""

    async def kept_files(self, name: str, owner: str) -> tuple[str, ...]:
        """Return none, because a simulated image has no files."""
        return ()

    async def is_written(self, name: str) -> bool:
        """Return whether the volume has content."""
        return bool(self._storage.content.get(name))

    async def has_spare_room(self, name: str) -> bool:
        """Return True: a simulated disk for volumes never fills."""
        return True

    async def create_folders(self, wanted: VolumeFolders) -> None:
        """Do nothing, because a simulated volume has no folders."""

    async def create_scratch_folder(self, path: str) -> None:
        """Do nothing, because every folder exists."""

    async def link_database(self, container_id: str, link: DatabaseLink, supplied: Mapping[str, str]) -> None:
        """Do nothing, because a simulated container has no files."""

    async def read_hostnames(self, source: str) -> tuple[Record, ...]:
        """Return the hostnames that are stored with a volume or a bind source."""
        return self._storage.hostnames.get(source, ())

    async def write_hostnames(self, source: str, records: Sequence[Record]) -> None:
        """Store hostnames with a volume or a bind source."""
        self._storage.hostnames[source] = tuple(records)

    async def read_mark(self, volume: LocalVolume) -> Mark | None:
        """Return the volume's mark."""
        return self._storage.marks.get(volume.name)

    async def write_mark(self, name: str, mark: Mark) -> None:
        """Replace an earlier mark."""
        if not await self.find(name):
            raise EngineError(f"get {name}: no such volume", missing=True)
        if self._storage.marks.get(name, mark).at <= mark.at:
            self._storage.marks[name] = mark

    async def remove(self, name: str) -> None:
        """Remove a volume that no container refers to."""
        if self._containers(name):
            raise EngineError(f"remove {name}: volume is in use", conflict=True)
        if self._storage.content.pop(name, None) is None:
            raise EngineError(f"get {name}: no such volume", missing=True)
        self._storage.labels.pop(name, None)
        self._storage.marks.pop(name, None)
        for key in [key for key in self._storage.holds if key.partition("@")[0] == name]:
            del self._storage.holds[key]
        self._storage.options.pop(name, None)
        self._storage.hostnames.pop(name, None)

    async def move_files(self, volume: LocalVolume, target: ImportParams) -> None:
        """Give a new volume the content."""
        await _Staging(self._storage, self, self._storage.content[volume.name]).commit(target)
        self._storage.content[volume.name] = b""

    async def archive(self, volume: LocalVolume) -> AsyncGenerator[bytes]:
        """Yield the volume's content at `BYTES_PER_SECOND`."""
        content = self._storage.content[volume.name]
        for start in range(0, len(content), MAX_CHUNK_BYTES):
            chunk = content[start : start + MAX_CHUNK_BYTES]
            await asyncio.sleep(len(chunk) / BYTES_PER_SECOND)
            yield chunk

    async def check_incremental(self, source: LocalVolume | None = None) -> str:
        """Return why this machine cannot take part in an incremental copy, or ""."""
        return "" if self._storage.has_rsync else "rsync is not installed"

    async def send(self, volume: LocalVolume, link: CopyLink, kind: Pass) -> None:
        """Send the blocks that the target lacks at `BYTES_PER_SECOND`."""
        digests = []
        while (digest := await link.read()) != _END:
            digests.append(digest)
        for index, block in enumerate(_blocks(self._storage.content.get(volume.name, b""))):
            if digests[index : index + 1] == [_digest(block)]:
                await link.write(_SAME)
            else:
                await asyncio.sleep(len(block) / BYTES_PER_SECOND)
                await link.write(_NEW + block)
        await link.write(b"")
        await link.read()

    @asynccontextmanager
    async def stage(self, size: int) -> AsyncIterator[StagedVolume]:
        """Create staging space, which a killed process leaves behind."""
        if size > self._storage.free_bytes:
            raise VolumeError(f"the volume needs {size} bytes, which are not free: free some space")
        staging = _Staging(self._storage, self)
        self._storage.staging.append(staging)
        try:
            yield staging
        finally:
            if staging in self._storage.staging:
                self._storage.staging.remove(staging)

    async def remove_abandoned(self) -> None:
        """Remove the staging space of earlier processes."""
        self._storage.staging[:] = [item for item in self._storage.staging if item.owner is self]
