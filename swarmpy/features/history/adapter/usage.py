"""`KernelUsage` from cgroup files. The Engine reports the same figures, at many times the cost."""

import asyncio
import time
from collections.abc import Mapping
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from swarmpy.adapters.linux.cgroups import find_cgroup, read_file
from swarmpy.model.streams.usage import Counters


class CgroupUsage:
    """The kernel whose /proc and /sys are under `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._proc = root / "proc"
        self._cgroups = root / "sys/fs/cgroup"
        self._is_v2 = (self._cgroups / "cgroup.controllers").exists()
        self._group = lru_cache(maxsize=1024)(self._find)

    async def read(self, pids: Mapping[str, int]) -> Mapping[str, Counters]:
        """See `KernelUsage.read`. It takes a thread, because memory.stat can wait for a global lock."""
        return await asyncio.to_thread(self._read_all, pids)

    def _read_all(self, pids: Mapping[str, int]) -> dict[str, Counters]:
        found = {}
        for key, pid in pids.items():
            with suppress(OSError, ValueError):  # it has exited, or a controller is disabled
                found[key] = self._read(key, pid)
        return found

    def _read(self, key: str, pid: int) -> Counters:
        if self._is_v2:
            group = self._group("", key, pid)
            cpu_time = 1000 * _statistic(f"{group}/cpu.stat", "usage_usec")
            used = int(read_file(f"{group}/memory.current"))
            inactive = _statistic(f"{group}/memory.stat", "inactive_file")
        else:
            cpu_time = int(read_file(f"{self._group('cpuacct', key, pid)}/cpuacct.usage"))
            group = self._group("memory", key, pid)
            used = int(read_file(f"{group}/memory.usage_in_bytes"))
            inactive = _statistic(f"{group}/memory.stat", "total_inactive_file")
        memory = used - inactive if inactive < used else used
        return Counters(at=time.time_ns(), cpu_time=cpu_time, memory_bytes=memory)

    def _find(self, controller: str, key: str, pid: int) -> str:
        group = find_cgroup(self._cgroups / controller, self._proc, key, pid)
        if group is None:
            raise FileNotFoundError(f"container {key} has no cgroup")
        return str(group)


def _statistic(path: str, name: str) -> int:
    """Return the number on the line that begins with `name`. Raises ValueError if there is none."""
    _, _, rest = f"\n{read_file(path)}".partition(f"\n{name} ")
    return int(rest.partition("\n")[0])
