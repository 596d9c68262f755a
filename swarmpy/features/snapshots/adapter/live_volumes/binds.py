"""`HostBinds`: the `Binds` port, on the views of views.py.

A source's local copy is in an otherwise empty staging volume, where it is removed when the disk fills, like
the copy of any volume.
"""

import asyncio
import json
import os
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Collection
from contextlib import asynccontextmanager, suppress
from pathlib import Path

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.linux.bind_sources import PLACEHOLDERS
from swarmpy.adapters.linux.file_systems import file_system_type
from swarmpy.adapters.volumes import files
from swarmpy.adapters.volumes.engine import STAGING_LABEL, create_volume, volume_errors
from swarmpy.features.snapshots.adapter.live_volumes import mirror, views
from swarmpy.features.snapshots.adapter.scripts import run_script
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model import storage
from swarmpy.model.errors import AlreadyExists, Unavailable
from swarmpy.model.snapshots import is_path, stored_name
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.ports import EngineError, VolumeError

REAL_PATH_LABEL, FILE_LABEL = "io.swarmpy.real-path", "io.swarmpy.file"
"""The labels in which a snapshot records where a source's symbolic links led, and that it was a
single file.
"""
MEASURE_INTERVAL = 23 * 3600.0
"""Seconds between the measurements of a source that is too large, which may have millions of files."""


class HostBinds:
    """Implements `Binds` for the Engine that `client` is connected to."""

    def __init__(self, client: DockerClient, state_dir: Path) -> None:
        self._client = client
        self._state_dir = state_dir
        self._large: dict[str, tuple[float, int]] = {}
        self._locks = defaultdict[Path, asyncio.Lock](asyncio.Lock)
        self.homes: dict[str, Path] = {}
        """By path, the directory for the copy of each source that is attached."""

    async def find(self, path: str, *, measure: bool) -> LocalVolume | None:
        """Describe a source."""
        real, is_allowed = await self._resolve(path)
        is_file = await asyncio.to_thread(os.path.isfile, real)
        if not is_file and not await asyncio.to_thread(os.path.isdir, real):
            exists = await asyncio.to_thread(os.path.exists, real)  # as a socket or a device
            return LocalVolume(name=path, on_disk=False) if exists else None
        with volume_errors(f"read {real}"):
            file_system = await asyncio.to_thread(file_system_type, Path(real))
        if measure and storage.is_network(file_system):
            return LocalVolume(name=path, options={"type": file_system})
        labels = {REAL_PATH_LABEL: real} | ({FILE_LABEL: ""} if is_file else {})
        size = await self._size(real) if measure and is_allowed else None
        with volume_errors(f"read {real}"):
            empty = is_allowed and not await asyncio.to_thread(_has_data, Path(real), is_file)
        return LocalVolume(name=path, on_disk=is_allowed, labels=labels, size=size, empty=empty)

    async def _resolve(self, path: str) -> tuple[str, bool]:
        """Return where the path leads, and whether snapshots may read and write there."""
        engine_root = (await self._client.request("GET", "/info"))["DockerRootDir"]
        paths = path, engine_root, str(self._state_dir)
        real, *own = await asyncio.to_thread(lambda: [os.path.realpath(one) for one in paths])
        return real, not (storage.is_system_path(real) or storage.overlaps(real, own))

    async def _size(self, real: str) -> int:
        until, size = self._large.get(real, (0, 0))
        if time.monotonic() >= until:
            async with self._view(real, "measured") as directory:
                size = await files.disk_usage(directory)
            if size > storage.MAX_BIND_BYTES:
                self._large[real] = time.monotonic() + MEASURE_INTERVAL, size
        return size

    @asynccontextmanager
    async def _view(self, real: str, purpose: str) -> AsyncIterator[Path]:
        view = self._state_dir / "binds" / f"{purpose}{stored_name(real)}"
        async with self._locks[view]:
            try:
                with volume_errors(f"read {real}"):
                    await asyncio.to_thread(views.attach, real, view)
                yield view / views.DATA
            finally:
                views.detach(view)

    @asynccontextmanager
    async def attached(self, path: str) -> AsyncIterator[LocalVolume]:
        """Mount a read-only view of the source for the block."""
        async with self._view(await self._readable(path), stored_name(path)) as directory:
            name = f"swarmpy-staging{stored_name(path)}"
            self.homes[path] = (await create_volume(self._client, name, {STAGING_LABEL: path}, {})).parent
            try:
                yield LocalVolume(name=path, mountpoint=str(directory))
            finally:
                del self.homes[path]

    @asynccontextmanager
    async def bound(self, volume: LocalVolume) -> AsyncIterator[LocalVolume]:
        """Mount a read-only view of the volume's folder. Its copy is in the Engine's directory for it."""
        real = await self._readable(storage.bound_path(volume.options))
        async with self._view(real, stored_name(f"/{volume.name}/")) as directory:
            self.homes[volume.name] = Path(volume.mountpoint).parent
            try:
                yield LocalVolume(name=volume.name, mountpoint=str(directory), options=volume.options)
            finally:
                del self.homes[volume.name]

    async def _readable(self, path: str) -> str:
        real, is_allowed = await self._resolve(path)
        if not is_allowed:
            raise VolumeError(f"{path} leads to {real}, which snapshots never read")
        return real

    async def define(self, target: ImportParams) -> None:
        """Create the volume without the labels that describe its folder."""
        labels = {key: value for key, value in target.labels.items() if key != REAL_PATH_LABEL}
        await create_volume(self._client, target.name, labels, target.options)

    async def remove_copies(self, keep: Collection[str]) -> None:
        """Remove the staging volumes of the other sources."""
        query = {"filters": json.dumps({"label": [STAGING_LABEL]})}
        for item in (await self._client.request("GET", "/volumes", query=query)).get("Volumes") or ():
            path = item["Labels"][STAGING_LABEL]
            if is_path(path) and path not in keep and path not in self.homes:
                with suppress(EngineError):  # the next snapshot tries again
                    await self._client.request("DELETE", f"/volumes/{item['Name']}", slow=True)

    async def check_target(self, target: ImportParams) -> str:
        """Return the target's real path. Raises an error if a restore must not write there."""
        real, is_allowed = await self._resolve(target.name)
        if not is_allowed or real not in (target.name, target.labels.get(REAL_PATH_LABEL)):
            raise VolumeError(
                f"{target.name} leads to {real}, which is a system folder or not where the snapshot was "
                "taken: restore it into a volume with --as NAME"
            )
        with volume_errors(f"read {real}"):
            has_data = await asyncio.to_thread(_has_data, Path(real), FILE_LABEL in target.labels)
        if has_data and not target.overwrite:
            raise AlreadyExists(f"{target.name} is not empty: use --overwrite to replace it")
        return real

    async def replace(self, target: ImportParams, staged: str) -> None:
        """Copy the staged files over the source."""
        real = await self.check_target(target)
        with volume_errors(f"restore {real}"):
            await asyncio.to_thread(_create, Path(real), FILE_LABEL in target.labels)
            async with self._view(real, "measured") as directory:
                growth = await files.disk_usage(Path(staged)) - await files.disk_usage(directory)
            await asyncio.to_thread(mirror.check_room, real, max(growth, 0))
        await overwrite(real, staged)


async def overwrite(real: str, directory: str) -> None:
    """Replace the files at the resolved path `real` with those of `directory`, in place and durably.

    Raises Unavailable.
    """
    try:
        await run_script(views, f"cannot write to {real}", directory, real)
        is_file = await asyncio.to_thread(os.path.isfile, real)
        await files.flush(Path(real).parent if is_file else Path(real))
    except (ResticError, VolumeError) as error:
        raise Unavailable(str(error)) from None


def _has_data(path: Path, is_file: bool) -> bool:
    if not path.exists():
        return False
    if path.is_file() != is_file:
        raise VolumeError(
            f"{path} is {'not ' if is_file else ''}a file, unlike in the snapshot: move it away"
        )
    return bool(path.stat().st_size if is_file else set(os.listdir(path)) - PLACEHOLDERS)


def _create(path: Path, is_file: bool) -> None:
    directory = path.parent if is_file else path
    directory.mkdir(parents=True, exist_ok=True)
    if not path.exists():
        path.touch()
