"""`ProcResources`: the host's use of CPU, memory and disks, from /proc and statvfs."""

import asyncio
import os
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from swarmpy.adapters.linux.meminfo import read_memory
from swarmpy.adapters.volumes import copies
from swarmpy.features.disks.plan.pressure import FULL_FROM
from swarmpy.model.streams.disks import CONTAINERD, ENGINE, STATE, DiskUsage, NodeUsage

CONTAINERD_ROOT = "/var/lib/containerd"
"""Where the containerd image store is by default. The Engine does not report it."""
MIN_CPU_PERIOD = 1.0
"""Minimum seconds over which the CPU's use is averaged."""


def engine_directories(engine_info: Mapping[str, Any]) -> dict[str, str]:
    """Return where the Engine keeps its data and, with the containerd image store, its layers."""
    root = engine_info.get("DockerRootDir")
    directories = {ENGINE: str(root)} if root else {}
    if ["driver-type", "io.containerd.snapshotter.v1"] in (engine_info.get("DriverStatus") or ()):
        directories[CONTAINERD] = CONTAINERD_ROOT
    return directories


class ProcResources:
    """Implements `HostResources`."""

    def __init__(self, state_dir: Path) -> None:
        self._state_dir = str(state_dir)
        self._engine_dirs: dict[str, str] = {}
        self._ticks = (0, 0)
        self._ticks_at = float("-inf")
        self._cpu_percent = 0.0

    def locate(self, engine_info: Mapping[str, Any]) -> None:
        """Find the Engine's directories."""
        self._engine_dirs = engine_directories(engine_info)

    async def measure(self) -> NodeUsage:
        """Return the current use. A file system can block, so it is read in a thread."""
        directories = self._engine_dirs | {STATE: self._state_dir}
        disks = await asyncio.to_thread(tuple, _read_disks(directories))
        memory = read_memory()
        return NodeUsage(
            cpu_percent=self._read_cpu(),
            memory_used_bytes=memory.total - memory.available,
            memory_total_bytes=memory.total,
            disks=disks,
        )

    def _read_cpu(self) -> float:
        if (now := time.monotonic()) >= self._ticks_at + MIN_CPU_PERIOD:
            with open("/proc/stat", "rb") as file:
                ticks = list(map(int, file.readline().split()[1:9]))  # guests' time is in the user time
            total = sum(ticks)
            idle = ticks[3] + ticks[4]
            if (elapsed := total - self._ticks[0]) > 0:
                self._cpu_percent = min(100.0, max(0.0, 100 - 100 * (idle - self._ticks[1]) / elapsed))
            self._ticks = (total, idle)
            self._ticks_at = now
        return self._cpu_percent

    async def free_copies(self, percent: int) -> None:
        """Remove local copies, one at a time. One that is a way back goes only once the disk is full."""
        root = Path(self._engine_dirs[ENGINE], "volumes")

        def is_below(limit: int) -> bool:
            return all(disk.percent < limit for disk in _read_disks({ENGINE: str(root)}))

        await asyncio.to_thread(copies.give_way, root, lambda: is_below(percent))
        await asyncio.to_thread(copies.give_way, root, lambda: is_below(FULL_FROM), held=True)

    async def log_bytes(self, container_ids: list[str]) -> int:
        """Return the size of the files of the drivers json-file and local."""
        root = self._engine_dirs.get(ENGINE)
        folders = [Path(root, "containers", key) for key in container_ids] if root else []
        return await asyncio.to_thread(sum, _log_sizes(folders))


def _read_disks(directories: Mapping[str, str]) -> Iterator[DiskUsage]:
    for owner, path in directories.items():
        with suppress(OSError):
            found = os.statvfs(path)
            yield DiskUsage(
                owner=owner,
                path=path,
                used_bytes=(found.f_blocks - found.f_bfree) * found.f_frsize,
                free_bytes=found.f_bavail * found.f_frsize,
                used_inodes=max(0, found.f_files - found.f_ffree),
                free_inodes=found.f_favail if found.f_files else 0,
            )


def _log_sizes(folders: list[Path]) -> Iterator[int]:
    for folder in folders:
        with suppress(OSError):  # removed or rotated meanwhile
            yield from (
                path.stat().st_size for path in (*folder.glob("*.log*"), *folder.glob("local-logs/*"))
            )
