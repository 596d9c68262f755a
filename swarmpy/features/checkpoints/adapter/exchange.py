"""`DirectoryExchange`: puts a volume's local copy back by exchanging two directories.

A replicated volume is a mount on `_data`, so its copy is not replicated, and its files are copied instead.
"""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path

from msgspec.structs import replace

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import copies, files
from swarmpy.adapters.volumes.engine import RESERVED_BYTES, Replacer, create_volume, volume_errors
from swarmpy.features.snapshots.adapter.live_volumes.binds import overwrite
from swarmpy.model.errors import Unavailable
from swarmpy.model.labels import NAMESPACE_LABEL, snapshots
from swarmpy.model.snapshots import DATA_DIRECTORY
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.ports import VolumeError


def _paths(volume: LocalVolume) -> tuple[Path, Path]:
    """Return the directories of the data and of the copy's files."""
    data = Path(volume.mountpoint)
    return data, copies.path_in(data.parent, volume.aside) / DATA_DIRECTORY


def _is_replicated(data: Path) -> bool:
    return data.is_mount() or files.is_placeholder(data)


class DirectoryExchange:
    """Implements `Exchange`. `replacers` change the files of replicated volumes."""

    def __init__(self, client: DockerClient, replacers: Sequence[Replacer]) -> None:
        self._client = client
        self._replacers = replacers

    async def check_room(self, volumes: Sequence[LocalVolume], threshold: int) -> None:
        """Raise VolumeError unless the disk has room to make the copies, and later to put them back.

        A new copy overwrites the volume's earlier copy, so the earlier copy's size counts as free space.
        """
        needed = 0
        with volume_errors("measure the disk"):
            for volume in volumes:
                data, copy = _paths(volume)
                size = volume.size or 0
                needed += size
                if copy.exists():
                    needed -= await files.disk_usage(copy)
                if _is_replicated(data):
                    needed += size  # the data that a restore replaces is copied to this disk too
                    if shutil.disk_usage(data).free < size:
                        raise VolumeError("a replicated volume must be half empty to take a copy back")
            root = Path(volumes[0].mountpoint).parent.parent
            disk = shutil.disk_usage(root)
            needed += max((disk.used + disk.free) * (100 - threshold) // 100, RESERVED_BYTES)
            free = await asyncio.to_thread(copies.free_space, root, needed)
        if free < needed:
            raise VolumeError(f"the node's disk has no room for it below its threshold of {threshold}%")

    async def identity(self, volume: LocalVolume) -> int:
        """Return the inode number of the volume's directory."""
        data, _ = _paths(volume)
        with volume_errors(f"read volume {volume.name}"):
            if files.is_placeholder(data):
                raise VolumeError(f"volume {volume.name} is not mounted")
            return data.stat().st_ino

    async def put_back(self, volume: LocalVolume, suffix: str) -> None:
        """Exchange the two directories. A mount cannot be renamed, so its files are copied out and in."""
        data, copy = _paths(volume)
        target = await self._create_aside(volume, suffix)
        with volume_errors(f"put back the copy of volume {volume.name}"):
            if not _is_replicated(data):
                if not files.is_empty(target):
                    raise VolumeError(f"{target} is not empty")
                await asyncio.to_thread(files.replace_directory, copy, data, overwrite=True)
                return
        try:
            await overwrite(str(target.resolve()), str(data))
        except Unavailable as error:  # only the volume for the replaced data has changed
            raise VolumeError(error.message) from None
        for replacer in self._replacers:
            if await replacer(volume.name, copy, True):
                return
        raise VolumeError(f"another file system is mounted on volume {volume.name}")

    async def set_aside(self, volume: LocalVolume, suffix: str) -> None:
        """Move the replaced data out of the copy's directory, where `put_back` has left it."""
        data, replaced = _paths(volume)
        with volume_errors(f"keep the replaced data of volume {volume.name}"):
            if replaced.exists() and not _is_replicated(data):
                target = await self._create_aside(volume, suffix)
                await asyncio.to_thread(files.replace_directory, replaced, target, overwrite=False)

    async def _create_aside(self, volume: LocalVolume, suffix: str) -> Path:
        if suffix.isdecimal():
            _, path = _paths(replace(volume, aside=int(suffix)))
            with volume_errors(f"keep the replaced data of volume {volume.name}"):
                path.parent.mkdir(mode=0o700, exist_ok=True)
                path.mkdir(exist_ok=True)
            return path
        labels = {key: value for key, value in volume.labels.items() if key == NAMESPACE_LABEL}
        labels[snapshots.VOLUME_LABEL] = "false"
        return await create_volume(self._client, volume.name + suffix, labels, {})
