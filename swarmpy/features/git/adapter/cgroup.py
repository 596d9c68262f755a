"""The cgroup that limits all steps of a BuildKit build together, on cgroup v1 and v2. It raises OSError.

BuildKit writes to the cgroup file system itself, whichever driver the Engine uses. So this cgroup too lies
beside systemd's slices, and not in one.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux import priority
from swarmpy.model.objects import BuildLimits

ROOT = Path("/sys/fs/cgroup")
PARENT = "swarmpy-builds"
MAX_PROCESSES = 4096
"""Threads count too."""
CPU_PERIOD = 100_000
CPU_SHARES = 256
"""A quarter of the default, so that services come first."""
_CONTROLLERS = ("memory", "cpu", "pids")
_REMOVAL_TRIES = 100
_SCORE_INTERVAL = 0.2


def cpu_quota(limits: BuildLimits) -> int:
    """Return the microseconds of CPU time for each `CPU_PERIOD`."""
    return limits.nano_cpus * CPU_PERIOD // 10**9


class BuildCgroup:
    """A cgroup, with the `path` that BuildKit takes as the parent of its own."""

    def __init__(self, name: str) -> None:
        self.path = f"/{PARENT}/{name}"
        self._name = name
        self._is_v2 = (ROOT / "cgroup.controllers").exists()
        self._oom_events = -1

    @asynccontextmanager
    async def limited(self, limits: BuildLimits) -> AsyncIterator[None]:
        """Let the cgroup exist for the duration of the block."""
        await self._remove()  # a daemon that was killed leaves it behind
        scoring = asyncio.create_task(self._raise_oom_scores())
        try:
            with ExitStack() as descriptors:
                for controller in _CONTROLLERS:
                    self._directory(controller).mkdir(parents=True, exist_ok=True)
                if self._is_v2:
                    self._limit_v2(limits)
                else:
                    self._limit_v1(limits, descriptors)
                self._write("pids.max", MAX_PROCESSES)
                yield
        finally:
            scoring.cancel()
            await self._remove()

    def was_used(self) -> bool:
        """Return whether a step has been placed in it, for each controller."""
        return all(any(map(Path.is_dir, self._directory(name).iterdir())) for name in _CONTROLLERS)

    def ran_out_of_memory(self) -> bool:
        """Return whether the kernel has had to kill a process for the limit. Ask only once."""
        if self._is_v2:
            return self._count("memory.events", "oom") > 0
        try:
            return os.eventfd_read(self._oom_events) > 0
        except BlockingIOError:
            return False

    def ran_out_of_processes(self) -> bool:
        """Return whether the build has reached `MAX_PROCESSES`. Kernels before 6.1 do not tell."""
        peak = self._file("pids.peak")
        return peak.exists() and int(peak.read_text()) >= MAX_PROCESSES

    async def _raise_oom_scores(self) -> None:
        """Have the kernel kill steps first. They inherit the Engine's protection, which no option changes."""
        raised: set[int] = set()
        while True:
            await asyncio.sleep(_SCORE_INTERVAL)
            with suppress(OSError):  # a step has just ended
                lists = self._directory("memory").rglob("cgroup.procs")
                running = {int(pid) for path in lists for pid in path.read_text().split()}
                for pid in running - raised:
                    priority.set_oom_score(pid, priority.KILLED_FIRST)
                raised = running

    def _limit_v2(self, limits: BuildLimits) -> None:
        for directory in (ROOT, ROOT / PARENT):
            (directory / "cgroup.subtree_control").write_text(" ".join(f"+{name}" for name in _CONTROLLERS))
        (ROOT / PARENT / "cpu.weight").write_text(str(100 * CPU_SHARES // 1024))
        self._write("cpu.max", f"{cpu_quota(limits)} {CPU_PERIOD}")
        self._write("memory.max", limits.memory)
        if self._file("memory.swap.max").exists():
            self._write("memory.swap.max", 0)

    def _limit_v1(self, limits: BuildLimits, descriptors: ExitStack) -> None:
        (ROOT / "cpu" / PARENT / "cpu.shares").write_text(str(CPU_SHARES))
        self._write("cpu.cfs_period_us", CPU_PERIOD)
        self._write("cpu.cfs_quota_us", cpu_quota(limits))
        self._write("memory.use_hierarchy", 1)
        self._write("memory.limit_in_bytes", limits.memory)
        if self._file("memory.memsw.limit_in_bytes").exists():
            self._write("memory.memsw.limit_in_bytes", limits.memory)
        # v1 counts kills in the step's own cgroup, which is gone by the time that the build has failed.
        self._oom_events = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        descriptors.callback(os.close, self._oom_events)
        with self._file("memory.oom_control").open() as control:
            subscription = f"{self._oom_events} {control.fileno()}"
            (self._directory("memory") / "cgroup.event_control").write_text(subscription)

    async def _remove(self) -> None:
        """Wait for the steps to end, as the Engine stops those of a cancelled build in the background."""
        for _ in range(_REMOVAL_TRIES):
            with suppress(OSError):
                self._remove_directories()
                return
            await asyncio.sleep(0.1)

    def _remove_directories(self) -> None:
        """Remove the cgroup and its children. On v1, runc creates the cgroup in every hierarchy."""
        hierarchies = [ROOT] if self._is_v2 else list(ROOT.iterdir())
        for hierarchy in hierarchies:
            for directory, _, _ in os.walk(hierarchy / PARENT / self._name, topdown=False):
                Path(directory).rmdir()

    def _directory(self, controller: str) -> Path:
        hierarchy = ROOT if self._is_v2 else ROOT / controller
        return hierarchy / PARENT / self._name

    def _file(self, name: str) -> Path:
        return self._directory(name.partition(".")[0]) / name

    def _write(self, name: str, value: object) -> None:
        self._file(name).write_text(str(value))

    def _count(self, name: str, key: str) -> int:
        return int(dict(line.split() for line in self._file(name).read_text().splitlines())[key])
