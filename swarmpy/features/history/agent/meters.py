"""Measures what a node's host, tasks and volumes use, at a cost that does not grow with their number."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass

from swarmpy.agent.parts import AgentContext
from swarmpy.features.history.port.usage import KernelUsage
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import template_view
from swarmpy.model.streams.disks import NodeUsage
from swarmpy.model.streams.records import Use
from swarmpy.model.streams.usage import Counters
from swarmpy.ports import EngineError, ObservedContainer
from swarmpy.ports.volumes import VolumeError

MAX_READS = 20
"""The most containers that are read in one tick.

If there are more, they take turns, and those that are not read repeat their last reading.
"""
READ_TIMEOUT = 4.0
VOLUME_INTERVAL = 300.0
VOLUME_TIMEOUT = 120.0
VOLUME_REST = 200
"""The pause after measuring a volume, as a multiple of the time that the measurement took.

Measuring is costly, because it reads all of the volume's directories.
"""


def memory_limit(task: AssignedTask) -> int:
    """Return a task's memory limit in bytes, or 0."""
    return template_view(task.template).resources.limits.memory_bytes


def host_use(usage: NodeUsage | None, cores: int) -> Use | None:
    """Return the host's figures, with the disk that is fullest, or None before the first measurement."""
    if usage is None or not usage.memory_total_bytes:
        return None
    cpu = round(usage.cpu_percent * cores * 10_000)
    memory = usage.memory_used_bytes
    if not usage.disks:
        return Use(cpu, cpu, memory, memory, usage.memory_total_bytes)
    disk = max(usage.disks, key=lambda one: one.space_percent)
    return Use(
        cpu, cpu, memory, memory, usage.memory_total_bytes, disk.used_bytes, disk.used_bytes + disk.free_bytes
    )


@dataclass(slots=True)
class _Reading:
    counters: Counters
    """Before the first reading, the container's start with all counters at 0."""
    cpu: int = 0
    is_current: bool = False
    tried_at: float = float("-inf")

    def update(self, new: Counters) -> None:
        old = self.counters
        if new.at > old.at and new.cpu_time >= old.cpu_time:
            self.cpu = 10**6 * (new.cpu_time - old.cpu_time) // (new.at - old.at)
        self.counters = new
        self.is_current = True


class ServiceMeter:
    """Measures the services that have running tasks on this node."""

    def __init__(self, agent: AgentContext) -> None:
        self._agent = agent
        self.kernel: KernelUsage | None = None
        """Reads containers' usage from the kernel.

        The Engine is asked only about containers that it does not report.
        """
        self._readings: dict[str, _Reading] = {}
        self._read_limit = MAX_READS
        self._sizes: dict[str, int] = {}
        self._sizes_due: dict[str, float] = {}

    def running(self) -> Iterator[tuple[AssignedTask, ObservedContainer]]:
        """Yield the tasks whose containers run."""
        state = self._agent.state
        for container in state.task_containers:
            local = state.tasks.get(container.task_id)
            if local is not None and container.state in ("running", "paused"):
                yield local.assigned, container

    async def measure(self) -> dict[str, Use]:
        """Return the use by service ID. Tasks that cannot be read are left out."""
        running = list(self.running())
        self._readings = {
            one.id: self._readings.get(one.id) or _Reading(Counters(at=one.started_at)) for _, one in running
        }
        due = sorted((one for _, one in running), key=lambda one: self._readings[one.id].tried_at)
        unread = await self._read_kernel(due[: self._read_limit])
        answered = await asyncio.gather(*(self._read(one.id) for one in unread))
        if all(answered):
            self._read_limit = min(2 * self._read_limit, MAX_READS)
        else:  # a read that times out still takes CPU from an overloaded Engine
            self._read_limit = max(self._read_limit // 2, answered.count(True), 1)
        by_service: dict[str, list[tuple[AssignedTask, ObservedContainer]]] = {}
        for task, container in running:
            if self._readings[container.id].is_current:
                by_service.setdefault(task.service_id, []).append((task, container))
        return {key: self._add_up(tasks) for key, tasks in by_service.items()}

    async def _read_kernel(self, due: list[ObservedContainer]) -> list[ObservedContainer]:
        """Update the readings that the kernel has, and return the other containers."""
        if self.kernel is None or not due:
            return due
        found = await self.kernel.read({one.id: one.pid for one in due})
        for key, counters in found.items():
            self._readings[key].tried_at = self._agent.clock.monotonic()
            self._readings[key].update(counters)
        return [one for one in due if one.id not in found]

    async def _read(self, container_id: str) -> bool:
        """Update a container's reading, and return whether the Engine answered in time."""
        reading = self._readings[container_id]
        reading.tried_at = self._agent.clock.monotonic()
        reading.is_current = False
        try:
            async with asyncio.timeout(READ_TIMEOUT):
                new = await self._agent.engine.usage(container_id)
        except TimeoutError:
            return False
        except EngineError:
            return True
        if new is not None:
            reading.update(new)
        return True

    def _add_up(self, tasks: list[tuple[AssignedTask, ObservedContainer]]) -> Use:
        cpu = [self._readings[container.id].cpu for _, container in tasks]
        memory = [self._readings[container.id].counters.memory_bytes for _, container in tasks]
        largest, _ = tasks[memory.index(max(memory))]
        volumes = {name for _, container in tasks for name in container.written_volumes}
        disk = sum(self._sizes.get(name, 0) for name in volumes)
        return Use(sum(cpu), max(cpu), sum(memory), max(memory), memory_limit(largest), disk)

    def _plain_volumes(self) -> set[str]:
        """Return the volumes to measure: those that running tasks write to, except replicated ones.

        Reading a replicated volume would keep it from being unmounted in a failover.
        """
        names: set[str] = set()
        for task, container in self.running():
            names.update(set(container.written_volumes).difference(task.replicated_volumes))
        return names - self._agent.state.served_volumes

    async def measure_next_volume(self) -> None:
        """Measure the volume that is most overdue, if any is due."""
        started = self._agent.clock.monotonic()
        names = sorted(self._plain_volumes())
        self._sizes = {name: self._sizes.get(name, 0) for name in names}
        self._sizes_due = {name: self._sizes_due.get(name, started) for name in names}
        name = min(names, key=lambda one: self._sizes_due[one], default=None)
        if name is None or self._sizes_due[name] > started:
            return
        with suppress(EngineError, VolumeError, TimeoutError):
            async with asyncio.timeout(VOLUME_TIMEOUT):
                for volume in await self._agent.volumes.find(name):
                    if volume.on_disk:
                        self._sizes[name] = await self._agent.volumes.size(volume)
        ended = self._agent.clock.monotonic()
        self._sizes_due[name] = ended + max(VOLUME_INTERVAL, VOLUME_REST * (ended - started))
