"""`DirectoryCopies`: a volume's copy as a directory beside its `_data`.

There it is on the right file system for a rename, no container or `docker volume prune` sees it, and the
Engine deletes it with the volume. A replicated volume is a mount on `_data`, so its copy is not replicated.
"""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path

import msgspec

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.volumes import copies, files, rsync
from swarmpy.adapters.volumes.engine import RESERVED_BYTES, Replacer, create_volume, volume_errors
from swarmpy.adapters.volumes.process import run
from swarmpy.model import decoding
from swarmpy.model.labels import NAMESPACE_LABEL, snapshots
from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume, Pass
from swarmpy.ports import VolumeError

DIRECTORY, RECORD = "swarmpy-checkpoint", "swarmpy-checkpoint.json"


def _paths(volume: LocalVolume) -> tuple[Path, Path]:
    """Return the directories of the data and of the copy."""
    data = Path(volume.mountpoint)
    return data, data.with_name(DIRECTORY)


def _is_replicated(data: Path) -> bool:
    return data.is_mount() or files.is_placeholder(data)


class DirectoryCopies:
    """Implements `Copies`. `replacers` change the files of replicated volumes."""

    def __init__(self, client: DockerClient, replacers: Sequence[Replacer]) -> None:
        self._client = client
        self._replacers = replacers

    async def read(self, volume: LocalVolume) -> CopyRecord | None:
        """Return the record of the volume's copy."""
        path = Path(volume.mountpoint).with_name(RECORD)
        with volume_errors(f"read the checkpoint of volume {volume.name}"):
            try:
                return decoding.from_json(await asyncio.to_thread(path.read_bytes), CopyRecord)
            except FileNotFoundError, msgspec.MsgspecError:
                return None

    async def write(self, volume: LocalVolume, record: CopyRecord) -> None:
        """Replace the record."""
        path = Path(volume.mountpoint).with_name(RECORD)
        with volume_errors(f"record the checkpoint of volume {volume.name}"):
            await asyncio.to_thread(files.write_durably, path, msgspec.json.encode(record))

    async def forget(self, volume: LocalVolume) -> None:
        """Delete the record."""
        path = Path(volume.mountpoint).with_name(RECORD)
        with volume_errors(f"delete the checkpoint of volume {volume.name}"):
            await asyncio.to_thread(path.unlink, missing_ok=True)

    async def check_room(self, volumes: Sequence[LocalVolume], threshold: int) -> None:
        """Fail unless the copies fit, and could be put back. Earlier copies are overwritten."""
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

    async def update(self, volume: LocalVolume, kind: Pass) -> None:
        """Run a pass of the incremental copy."""
        data, copy = _paths(volume)
        with volume_errors(f"copy volume {volume.name}"):
            copy.mkdir(mode=0o700, exist_ok=True)
        await rsync.copy_locally(data, copy, kind)

    async def identity(self, volume: LocalVolume) -> int:
        """Return the inode number of the volume's directory."""
        data, _ = _paths(volume)
        with volume_errors(f"read volume {volume.name}"):
            if files.is_placeholder(data):
                raise VolumeError(f"volume {volume.name} is not mounted")
            return data.stat().st_ino

    async def put_back(self, volume: LocalVolume, aside: str) -> None:
        """Exchange the two directories. A mount cannot be renamed, so its files are copied out and in."""
        data, copy = _paths(volume)
        target = await self._create_aside(volume, aside)
        with volume_errors(f"put back the copy of volume {volume.name}"):
            if not _is_replicated(data):
                if not files.is_empty(target):
                    raise VolumeError(f"volume {aside} exists already")
                await asyncio.to_thread(files.replace_directory, copy, data, overwrite=True)
                return
        for kind in (Pass.DIFFERENCE, Pass.VERIFY):
            await rsync.copy_locally(data, target, kind)
        for replace in self._replacers:
            if await replace(volume.name, copy, True):
                return
        raise VolumeError(f"another file system is mounted on volume {volume.name}")

    async def set_aside(self, volume: LocalVolume, aside: str) -> None:
        """Move the replaced data from where the exchange has left it."""
        data, replaced = _paths(volume)
        with volume_errors(f"keep the replaced data of volume {volume.name}"):
            if replaced.exists() and not _is_replicated(data):
                target = await self._create_aside(volume, aside)
                await asyncio.to_thread(files.replace_directory, replaced, target, overwrite=False)

    async def _create_aside(self, volume: LocalVolume, name: str) -> Path:
        labels = {key: value for key, value in volume.labels.items() if key == NAMESPACE_LABEL}
        return await create_volume(self._client, name, labels | {snapshots.VOLUME_LABEL: "false"}, {})

    async def remove(self, volume: LocalVolume) -> None:
        """Delete the files of the copy."""
        _, copy = _paths(volume)
        if not copy.exists():
            return
        async with run(copy, "find", ".", "-mindepth", "1", "-delete", writable=True) as find:
            if failure := await find.failure():
                raise VolumeError(f"cannot delete the copy of volume {volume.name}: {failure}")
        with volume_errors(f"delete the copy of volume {volume.name}"):
            copy.rmdir()
