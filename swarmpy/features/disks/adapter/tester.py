"""`FileTester`: test writes to the file systems of swarmpy's state and of the Engine's data."""

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from swarmpy.adapters.disk import DiskThread
from swarmpy.adapters.linux.file_systems import mount_sources
from swarmpy.features.disks.adapter.resources import engine_directories
from swarmpy.model.streams.disks import ENGINE

FILE = "swarmpy-write-test"
_BLOCK_BYTES = 4096


class FileTester:
    """Implements `DiskTester`. `engine_folders` are those below the Engine's that may have their own disk.

    Each directory has its own thread, so that a test waits for nothing but its disk.
    """

    def __init__(self, state_dir: Path, engine_folders: Sequence[str] = ()) -> None:
        self._state_dir = state_dir.resolve()
        self._engine_folders = engine_folders
        self._directories: list[Path] = []
        self._disks: dict[str, str] = {}
        self._threads: dict[str, DiskThread] = {}

    def disks(self, engine_info: Mapping[str, Any]) -> Mapping[str, str]:
        """Return one directory of each mount, by a name such as "/dev/sda1 (/var)"."""
        engine = engine_directories(engine_info)
        directories = [self._state_dir, *map(Path, engine.values())]
        if ENGINE in engine:
            directories += [Path(engine[ENGINE], folder) for folder in self._engine_folders]
        if directories != self._directories:
            sources = mount_sources()
            self._directories = directories
            self._disks = {}
            for directory in directories:
                self._disks.setdefault(_disk_name(directory, sources), str(directory))
        return self._disks

    async def write(self, directory: str) -> None:
        """Write one block, and wait until it is durable."""
        await self._thread(directory).run(partial(_write_block, Path(directory, FILE)))

    async def clean(self, directory: str) -> None:
        """Delete the test file, unless the disk prevents that."""
        with suppress(OSError):
            async with asyncio.timeout(1):
                await self._thread(directory).run(Path(directory, FILE).unlink)

    def _thread(self, directory: str) -> DiskThread:
        return self._threads.setdefault(directory, DiskThread())


def _disk_name(directory: Path, sources: Mapping[Path, str]) -> str:
    for path in (directory, *directory.parents):
        if path in sources:
            return f"{sources[path]} ({path})"
    return str(directory)  # the root of a chroot is not in the mount table


def _write_block(path: Path) -> None:
    """Overwrite in place, which needs no free space, and no journal commit that waits for others' data."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        os.write(descriptor, os.urandom(_BLOCK_BYTES))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)
