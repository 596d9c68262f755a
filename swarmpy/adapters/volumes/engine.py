"""`EngineVolumes`: the Engine's volumes, and atomic replacement of their content.

Staging space is itself an Engine volume, with a label. That puts it on the right file system without adding
anything unknown to the Engine's directory, and lets a later daemon find it.
"""

import asyncio
import json
import logging
import posixpath
import secrets
import shutil
from collections import defaultdict
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Any
from urllib.parse import quote
lazy import tarfile

from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import container_name
from swarmpy.adapters.volumes import copies, files, folders, hostnames, marks, rsync, shipped
from swarmpy.adapters.volumes.image_files import ImageFiles
from swarmpy.model.objects import ForeignWriter
from swarmpy.model.project_mounts import below
from swarmpy.model.storage import bound_path
from swarmpy.model.streams.volumes import ImportParams, LocalVolume, Mark, Pass, VolumeContainer
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL
from swarmpy.plan.agent.tasks.hostnames import Record
from swarmpy.plan.agent.tasks.mounts import DatabaseLink, VolumeFolders
from swarmpy.ports import CopyLink, EngineError, StagedVolume, VolumeError
from swarmpy.ports.volumes import ImagePath

logger = logging.getLogger(__name__)

STAGING_LABEL = "io.swarmpy.staging"
CLEANUP_TIMEOUT = 10.0
"""Seconds for which the removal of a staging volume may delay an error report or the daemon's shutdown."""
RESERVED_BYTES = 128 << 20
"""Disk space that staging leaves free for the node's tasks and its Raft log."""

MIN_FREE_SHARE = 0.1
"""The share of a disk that must be free for it to keep volumes that no task needs."""
MAX_DIRECTORIES = 1024
"""Volumes whose directory is cached."""

Replacer = Callable[[str, Path, bool], Awaitable[bool]]
"""A function that commits staged files to a volume whose directory is a mount point, and so cannot be
renamed. Its arguments are the volume's name, the directory with the new files, and `overwrite`. It returns
False if it does not manage that volume, and raises VolumeError.
"""


@contextmanager
def volume_errors(action: str) -> Iterator[None]:
    """Turn an OSError in the block into a VolumeError that names the action."""
    try:
        yield
    except OSError as error:
        raise VolumeError(f"cannot {action}: {error.strerror}") from error
    except RecursionError:
        raise VolumeError(f"cannot {action}: its directories are nested too deeply") from None


async def _make_room(directory: Path, size: int) -> None:
    """Free the space for `size` more bytes in a staging volume's directory. Raises VolumeError."""
    with volume_errors("access the Engine's volume directory"):
        free = shutil.disk_usage(directory).free
        if free < size + RESERVED_BYTES:
            free = await asyncio.to_thread(copies.free_space, directory.parent.parent, size + RESERVED_BYTES)
    if free < size + RESERVED_BYTES:
        raise VolumeError(
            f"the disk has {free >> 20:,} MiB free, too little for another {-(-size >> 20):,} MiB of the "
            f"volume and a reserve of {RESERVED_BYTES >> 20} MiB: free some space"
        )


async def create_volume(
    client: DockerClient, name: str, labels: Mapping[str, str], options: Mapping[str, str]
) -> Path:
    """Create a local volume unless it exists, and return its directory."""
    body = {"Name": name, "Driver": "local", "Labels": dict(labels), "DriverOpts": dict(options)}
    return Path((await client.request("POST", "/volumes/create", body=body))["Mountpoint"])


def _is_on_disk(volume: Mapping[str, Any]) -> bool:
    """Return whether the volume's data is in the Engine's own directory.

    An empty, immutable directory does not count: it is only a placeholder on which a file system will be
    mounted.
    """
    if volume["Driver"] != "local" or "device" in (volume.get("Options") or {}):
        return False
    return not files.is_placeholder(Path(volume.get("Mountpoint", "")))


class _Staging:
    """Implements `StagedVolume` in the directory of a staging volume."""

    def __init__(self, client: DockerClient, directory: Path, replacers: Sequence[Replacer]) -> None:
        self._replacers = replacers
        self._client = client
        self._directory = directory

    async def extract(self, archive: AsyncIterator[bytes], replaced: LocalVolume | None = None) -> None:
        async def while_there_is_room() -> AsyncIterator[bytes]:
            async for data in archive:
                await _make_room(self._directory, len(data))
                yield data

        if replaced is not None:
            with volume_errors(f"read the owner of volume {replaced.name}"):
                await asyncio.to_thread(files.copy_owner_and_mode, Path(replaced.mountpoint), self._directory)
        await files.extract(while_there_is_room(), self._directory)

    async def receive(self, link: CopyLink, kind: Pass, basis: LocalVolume | None = None) -> None:
        await rsync.receive(self._directory, link, kind, Path(basis.mountpoint) if basis else None)

    async def fill(self, write: Callable[[str], Awaitable[None]], entry: str) -> None:
        await write(str(self._directory))
        self._directory /= entry
        if self._directory.is_symlink() or not self._directory.is_dir():
            raise VolumeError(f"the snapshot has no directory {entry}: choose another snapshot")
        await files.flush(self._directory)

    async def size(self) -> int:
        return await files.disk_usage(self._directory)

    async def commit(self, target: ImportParams) -> None:
        path = await create_volume(self._client, target.name, target.labels, target.options)
        for replacer in self._replacers:
            if await replacer(target.name, self._directory, target.overwrite):
                return
        with volume_errors(f"replace the content of volume {target.name}"):
            await asyncio.to_thread(
                files.replace_directory, self._directory, path, overwrite=target.overwrite
            )


class EngineVolumes:
    """Implements `Volumes`. The daemon must see the Engine's directory at the same path as the Engine."""

    def __init__(self, client: DockerClient) -> None:
        self._client = client
        self.replacers: list[Replacer] = []
        self._image_files = ImageFiles(client)
        self._directories: dict[str, Path] = {}
        self._staging: set[str] = set()
        """The staging volumes of imports in progress."""

    async def find(self, name: str = "") -> list[LocalVolume]:
        """Return the volume `name`, or all volumes. Staging volumes are left out."""
        listed = [item for item in await self._list() if STAGING_LABEL not in (item.get("Labels") or {})]
        containers = await self._containers_by_volume()
        return [
            LocalVolume(
                name=item["Name"],
                driver=item["Driver"],
                on_disk=_is_on_disk(item),
                mountpoint=item.get("Mountpoint", ""),
                created_at=item.get("CreatedAt", ""),
                labels=item.get("Labels") or {},
                options=item.get("Options") or {},
                containers=tuple(containers[item["Name"]]),
            )
            for item in listed
            if name in ("", item["Name"])
        ]

    async def foreign_writers(self, cluster_id: str) -> list[ForeignWriter]:
        """Return the volumes and paths that running containers mount writable.

        The containers of this cluster's tasks are left out.
        """
        found = []
        for item in await self._client.request("GET", "/containers/json"):
            labels = item.get("Labels") or {}
            if labels.get(CLUSTER_LABEL) == cluster_id:
                continue
            # The project label alone does not identify a Compose container, because the images that Compose
            # builds have that label too.
            is_composed = "com.docker.compose.config-hash" in labels
            project = labels.get("com.docker.compose.project", "") if is_composed else ""
            writable = [one for one in item.get("Mounts") or () if one.get("RW")]
            if project and not any(one.get("Name") or one.get("Source") for one in writable):
                found.append(ForeignWriter("", container_name(item), project))
            for mount in writable:
                sources = [mount.get("Name") or mount.get("Source", "")]
                if mount.get("Driver") == "local" and (volume := await self._inspect(mount["Name"])):
                    sources.append(bound_path(volume.get("Options") or {}))
                name = container_name(item)
                found += [ForeignWriter(posixpath.normpath(one), name, project) for one in sources if one]
        return found

    async def exists(self, name: str) -> bool:
        """Return whether the volume exists."""
        return await self._inspect(name) is not None

    async def _inspect(self, name: str) -> Mapping[str, Any] | None:
        try:
            volume: Mapping[str, Any] = await self._client.request("GET", f"/volumes/{quote(name, safe='')}")
        except EngineError as error:
            if not error.missing:
                raise
            return None
        return volume

    async def _list(self, **filters: list[str]) -> list[Mapping[str, Any]]:
        reply = await self._client.request("GET", "/volumes", query={"filters": json.dumps(filters)})
        return reply.get("Volumes") or []

    async def _containers_by_volume(self) -> defaultdict[str, list[VolumeContainer]]:
        found = defaultdict[str, list[VolumeContainer]](list)
        for item in await self._client.request("GET", "/containers/json", query={"all": 1}):
            container = VolumeContainer(
                id=item["Id"],
                name=container_name(item),
                running=item["State"] in ("running", "paused", "restarting"),
                task_id=(item.get("Labels") or {}).get(TASK_LABEL, ""),
            )
            for name in {mount.get("Name", "") for mount in item.get("Mounts") or ()}:
                found[name].append(container)
        return found

    async def size(self, volume: LocalVolume) -> int:
        """Return the bytes of disk space that the volume uses."""
        return await files.disk_usage(Path(volume.mountpoint))

    async def copies_size(self, volume: LocalVolume) -> int:
        """Return the bytes of disk space used by swarmpy's directories beside the volume's data directory."""
        found = await asyncio.to_thread(lambda: list(Path(volume.mountpoint).parent.glob("swarmpy-*/")))
        return sum([await files.disk_usage(directory) for directory in found])

    async def is_empty(self, volume: LocalVolume) -> bool:
        """Return whether the volume has no files."""
        with volume_errors(f"read volume {volume.name}"):
            return await asyncio.to_thread(files.is_empty, Path(volume.mountpoint))

    async def adopt_image_files(self, name: str, files_of: ImagePath) -> None:
        """Record which of the volume's files the Engine copied from the image."""
        with volume_errors(f"record the image's files in {files_of.path}"):
            if directory := await self._own_directory(name):
                await self._image_files.adopt(directory, files_of)

    async def update_image_files(self, name: str, files_of: ImagePath, *, removes: bool = True) -> None:
        """Give the volume the image's files, except where a task has changed them."""
        with volume_errors(f"update the image's files in {files_of.path}"):
            if directory := await self._own_directory(name):
                await self._image_files.update(name, directory, files_of, removes=removes)

    async def copy_folder(self, name: str, files_of: ImagePath, container_id: str) -> None:
        """Give a new volume the files that another container has at its path."""
        with volume_errors(f"copy {files_of.path} from the last task's container"):
            if directory := await self._own_directory(name):
                await self._image_files.copy_folder(directory, files_of, container_id)

    async def kept_files(self, name: str, owner: str) -> tuple[str, ...]:
        """Return the files that the last update did not replace, although the image had changed them."""
        with volume_errors(f"read volume {name}"):
            directory = await self._own_directory(name)
            return await asyncio.to_thread(shipped.kept_files, directory, owner) if directory else ()

    async def _own_directory(self, name: str) -> Path | None:
        """Return a volume's directory, or None unless it is on the Engine's file system.

        Callers rename files into the directory, which works only within one file system.
        """
        volume = await self._inspect(name)
        if volume is None or not _is_on_disk(volume):
            return None
        directory = Path(volume["Mountpoint"])
        return None if await asyncio.to_thread(directory.is_mount) else directory

    async def is_written(self, name: str) -> bool:
        """Return whether a task has added, changed or deleted a file."""
        with volume_errors(f"read volume {name}"):
            return await asyncio.to_thread(shipped.is_written, await self._directory(name))

    async def has_spare_room(self, name: str) -> bool:
        """Return whether a tenth of the volume's disk is free."""
        with volume_errors(f"read volume {name}"):
            usage = shutil.disk_usage(await self._directory(name))
        return usage.free >= MIN_FREE_SHARE * (usage.used + usage.free)

    async def _directory(self, name: str) -> Path:
        """Return a local volume's directory. It is cached, so that a poll asks nothing of the Engine."""
        if name not in self._directories:
            volume = await self._client.request("GET", f"/volumes/{quote(name, safe='')}")
            if len(self._directories) >= MAX_DIRECTORIES:
                self._directories.clear()
            self._directories[name] = Path(volume["Mountpoint"])
        return self._directories[name]

    async def create_folders(self, wanted: VolumeFolders) -> None:
        """Create the volume's missing folders, unless its data is outside the Engine's directory."""
        volume = await self._client.request("GET", f"/volumes/{quote(wanted.volume, safe='')}")
        if _is_on_disk(volume):
            with volume_errors(f"create the folders of volume {wanted.volume}"):
                await asyncio.to_thread(folders.create, volume["Mountpoint"], wanted)
                if wanted.committed and (directory := await self._own_directory(wanted.volume)):
                    await asyncio.shield(self._image_files.update_committed(directory, wanted))

    async def create_scratch_folder(self, path: str) -> None:
        """Create a scratch bind source if it is missing."""
        with volume_errors(f"create the folder {path}"):
            await asyncio.to_thread(folders.create_for_scratch, Path(path))

    async def link_database(self, container_id: str, link: DatabaseLink, supplied: Mapping[str, str]) -> None:
        """Create a database file if its volume is new, and its link in a container that has not started."""
        database = link.database
        destination = f"{database.mount_target}/{database.path}"
        with volume_errors(f"link {link.path} to volume {database.volume}"):
            seed = supplied.get(database.seed_target)
            data = await asyncio.to_thread(Path(seed).read_bytes) if seed else b""
            await self.create_folders(replace(link.folders, placeholders=((database.path, data),)))
            mounts = (await self._client.request("GET", f"/containers/{container_id}/json"))["Mounts"]
            around = [mount for mount in mounts if below(link.path, mount["Destination"])]
            if not around:
                await self._link_in_container(container_id, link.path, destination)
                return
            mount = max(around, key=lambda one: len(one["Destination"]))
            root = supplied.get(mount["Destination"]) or await self._writable_directory(mount, link.path)
            await asyncio.to_thread(folders.link, root, below(link.path, mount["Destination"]), destination)

    async def _link_in_container(self, container_id: str, path: str, destination: str) -> None:
        entry = tarfile.TarInfo(path.lstrip("/"))
        entry.type = tarfile.SYMTYPE
        entry.linkname = destination

        async def archive() -> AsyncIterator[bytes]:
            yield entry.tobuf() + bytes(2 * tarfile.BLOCKSIZE)

        url = f"/containers/{container_id}/archive"
        query = {"path": "/", "noOverwriteDirNonDir": "true"}
        async with self._client.stream("PUT", url, query=query, upload=archive(), read_timeout=READ_TIMEOUT):
            pass

    async def _writable_directory(self, mount: Mapping[str, Any], path: str) -> str:
        """Return the directory of a container's mount that has `path`, if the container may write to it."""
        if mount["Type"] == "volume" and mount["RW"]:
            volume = await self._client.request("GET", f"/volumes/{quote(mount['Name'], safe='')}")
            if _is_on_disk(volume):
                return str(volume["Mountpoint"])
        raise VolumeError(
            f"cannot put the database {path} in {mount['Destination']}, which is no writable local volume: "
            "mount the database's folder instead"
        )

    async def read_hostnames(self, source: str) -> tuple[Record, ...]:
        """Return the hostnames that are stored with a volume or a bind source."""
        with volume_errors(f"read the hostname that is stored with {source}"):
            directory = await self._data_directory(source)
            return await asyncio.to_thread(hostnames.read, directory) if directory else ()

    async def write_hostnames(self, source: str, records: Sequence[Record]) -> None:
        """Store hostnames with a volume or a bind source."""
        with volume_errors(f"store a hostname with {source}"):
            if directory := await self._data_directory(source):
                await asyncio.to_thread(hostnames.write, directory, records)

    async def _data_directory(self, source: str) -> Path | None:
        """Return the directory that has a volume's or bind source's files while no container mounts it.

        Return None if there is no such directory.
        """
        if source.startswith("/"):
            return Path(source)
        volume = await self._inspect(source)
        if volume is None or volume["Driver"] != "local":
            return None
        if folder := bound_path(volume.get("Options") or {}):
            return Path(folder)
        return Path(volume["Mountpoint"]) if _is_on_disk(volume) else None

    async def read_mark(self, volume: LocalVolume) -> Mark | None:
        """Return the volume's mark."""
        return (
            await asyncio.to_thread(marks.read, Path(volume.mountpoint)) if volume.driver == "local" else None
        )

    async def write_mark(self, name: str, mark: Mark) -> None:
        """Store a mark with the volume. Do nothing if a plugin provides the volume."""
        volume = await self._client.request("GET", f"/volumes/{quote(name, safe='')}")
        if volume["Driver"] == "local":
            with volume_errors(f"mark volume {name}"):
                await asyncio.to_thread(marks.write, Path(volume["Mountpoint"]), mark)

    async def remove(self, name: str) -> None:
        """Remove a volume. Deleting its files can take long."""
        await self._client.request("DELETE", f"/volumes/{quote(name, safe='')}", read_timeout=None, slow=True)

    async def move_files(self, volume: LocalVolume, target: ImportParams) -> None:
        """Exchange the volume's directory with that of a new one."""
        path = await create_volume(self._client, target.name, target.labels, target.options)
        with volume_errors(f"move the files of volume {volume.name}"):
            await asyncio.to_thread(files.replace_directory, Path(volume.mountpoint), path, overwrite=True)

    def archive(self, volume: LocalVolume) -> AsyncGenerator[bytes]:
        """Yield the volume's files as a tar archive."""
        return files.archive(Path(volume.mountpoint))

    async def check_incremental(self, source: LocalVolume | None = None) -> str:
        """Return why this node cannot take part in an incremental copy, or ""."""
        return await rsync.check(Path(source.mountpoint) if source else None)

    async def send(self, volume: LocalVolume, link: CopyLink, kind: Pass) -> None:
        """Run the source's end of a pass of an incremental copy."""
        await rsync.send(Path(volume.mountpoint), link, kind)

    @asynccontextmanager
    async def stage(self, size: int) -> AsyncIterator[StagedVolume]:
        """Create a staging volume, and remove it after the block with whatever it then holds."""
        name = f"swarmpy-staging-{secrets.token_hex(8)}"
        self._staging.add(name)
        try:
            directory = await create_volume(self._client, name, {STAGING_LABEL: ""}, {})
            await _make_room(directory, size)
            yield _Staging(self._client, directory, self.replacers)
        finally:
            self._staging.discard(name)
            await self._remove_staging(name)

    async def _remove_staging(self, name: str) -> None:
        try:
            with suppress(TimeoutError):  # the request continues
                await asyncio.wait_for(self.remove(name), CLEANUP_TIMEOUT)
        except EngineError as error:
            if not error.missing:
                logger.warning("cannot remove staging volume: volume=%s error=%s", name, error)

    async def remove_abandoned(self) -> None:
        """Remove the staging volumes that no import uses, and the containers of interrupted probes."""
        await self._image_files.remove_abandoned()
        for item in await self._list(label=[STAGING_LABEL]):
            # A staging volume with the record of a local copy holds the copy of a bind mount, and must stay.
            records = Path(item["Mountpoint"]).parent.glob(f"{copies.DIRECTORY}*.json")
            if item["Name"] not in self._staging and not any(records):
                await self.remove(item["Name"])
                logger.info("abandoned staging volume removed: volume=%s", item["Name"])
