"""`HostMemory` from /proc and the memory controller of cgroup v1 or v2."""

import mmap
import re
from collections.abc import Mapping
from pathlib import Path

from swarmpy.adapters.linux.cgroup_kill import kill_cgroup
from swarmpy.adapters.linux.cgroups import find_cgroup, read_file
from swarmpy.adapters.linux.meminfo import read_memory
from swarmpy.features.memory.plan.pressure import Reading

_INITIAL_CGROUP_NAMESPACE = 0xEFFFFFFB
_VMSTAT = re.compile(r"\n(pgmajfault|workingset_refault)(?:_file)? (\d+)")
_USE_V1 = re.compile(r"^total_(?:rss|shmem|swap) (\d+)", re.MULTILINE)
_USE_V2 = re.compile(r"^(?:anon|shmem|kernel_stack|pagetables|sock|slab_unreclaimable) (\d+)", re.MULTILINE)


class KernelMemory:
    """The kernel whose /proc and /sys are under `root`."""

    def __init__(self, root: Path = Path("/")) -> None:
        self._proc = root / "proc"
        cgroups = root / "sys/fs/cgroup"
        self._is_v2 = (cgroups / "cgroup.controllers").exists()
        self._hierarchy = cgroups if self._is_v2 else cgroups / "memory"
        self._groups: dict[str, Path] = {}

    def is_shared(self) -> bool:
        """Return whether this is a container, unless it has a /proc/meminfo of its own, as from LXCFS."""
        namespace = self._proc / "self/ns/cgroup"
        is_contained = namespace.exists() and namespace.stat().st_ino != _INITIAL_CGROUP_NAMESPACE
        return is_contained and (self._proc / "meminfo").stat().st_dev == self._proc.stat().st_dev

    def read(self, now: float) -> Reading:
        """Return the node's figures."""
        memory = read_memory(self._proc)
        events = self._figures("vmstat", _VMSTAT)
        return Reading(
            at=now,
            total=memory.total,
            available=memory.available + memory.swap_free,
            major_faults=events.get("pgmajfault", 0),
            reread=events.get("workingset_refault", 0) * mmap.PAGESIZE,
        )

    def uses(self, containers: Mapping[str, int]) -> dict[str, int]:
        """Return each container's anonymous, shared and swapped memory. On v2, the kernel's is included."""
        groups = {key: self._groups.get(key) or self._find(key, pid) for key, pid in containers.items()}
        self._groups = {key: group for key, group in groups.items() if group}
        pattern = _USE_V2 if self._is_v2 else _USE_V1
        found = {}
        for key, group in self._groups.items():
            if sizes := pattern.findall(read_file(f"{group}/memory.stat")):
                found[key] = sum(map(int, sizes)) + int(read_file(f"{group}/memory.swap.current") or 0)
        return found

    def kill(self, container_id: str) -> None:
        """Kill the container's cgroup."""
        kill_cgroup(self._groups[container_id])

    def _figures(self, name: str, pattern: re.Pattern[str]) -> dict[str, int]:
        return {key: int(value) for key, value in pattern.findall(read_file(f"{self._proc}/{name}"))}

    def _find(self, container_id: str, pid: int) -> Path | None:
        return find_cgroup(self._hierarchy, self._proc, container_id, pid)
