"""Simulated ports of checkpoints. Every operation takes time, so that a crash can come between any two."""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.model.labels.snapshots import VOLUME_LABEL
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.ports import VolumeError
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.snapshots.restic import SimRestic
from swarmpy.sim.fakes.volumes import VolumeStorage

LATENCY = 0.1
"""Seconds that a change on disk takes."""


@dataclass(frozen=True, slots=True)
class SimExchange:
    """Implements `Exchange`. `copies` has the content of the local copies, by their directory."""

    live: LiveVolumes
    storage: VolumeStorage
    copies: dict[str, bytes]

    async def check_room(self, volumes: Sequence[LocalVolume], threshold: int) -> None:
        """Fail unless the copies fit."""
        if sum(volume.size or 0 for volume in volumes) > self.storage.free_bytes * threshold // 100:
            raise VolumeError("the node's disk has no room for it")

    async def identity(self, volume: LocalVolume) -> int:
        """Return how often the volume's content was exchanged, which serves as its identity."""
        return self.storage.exchanges.get(volume.name, 0)

    async def put_back(self, volume: LocalVolume, suffix: str) -> None:
        """Exchange the content and the copy."""
        await asyncio.sleep(LATENCY)
        content = self.storage.content
        path = self.live.directory(volume, copy=True)
        content[volume.name], self.copies[path] = self.copies[path], content[volume.name]
        self.storage.exchanges[volume.name] = await self.identity(volume) + 1

    async def set_aside(self, volume: LocalVolume, suffix: str) -> None:
        """Keep the replaced content: as a numbered copy if `suffix` is a number, or else as a volume."""
        await asyncio.sleep(LATENCY)
        if (content := self.copies.pop(self.live.directory(volume, copy=True), None)) is None:
            return
        if suffix.isdecimal():
            self.copies[self.live.directory(replace(volume, aside=int(suffix)), copy=True)] = content
        else:
            self.storage.content[volume.name + suffix] = content
            self.storage.labels[volume.name + suffix] = {VOLUME_LABEL: "false"}


class SimMonitor:
    """Implements `AccessMonitor` with the connections that simulated containers count."""

    def __init__(self, dockerd: Dockerd, volumes: tuple[str, ...]) -> None:
        self._dockerd = dockerd
        self._volumes = set(volumes)
        self._incarnation = dockerd.incarnation
        self._earlier_starts = len(dockerd.starts)
        self._containers = dict(dockerd.containers)
        self._expected: set[str] = set()

    def expect(self, container_id: str) -> None:
        """Note a container of the new version."""
        self._expected.add(container_id)
        self._containers |= self._dockerd.containers

    def add_sandbox(self, path: str) -> None:
        """Do nothing, because a simulated container keeps its count."""

    async def check(self, *, final: bool) -> str:
        """Return how a client may have reached the data, or ""."""
        if self._dockerd.incarnation != self._incarnation:
            return "the Engine has restarted"
        self._containers |= self._dockerd.containers
        for _, key, _ in self._dockerd.starts[self._earlier_starts :]:
            container = self._containers.get(key)
            if container is None or self._volumes.isdisjoint(container.written_volumes):
                continue
            if key not in self._expected:
                return "another container has mounted the volume"
            if container.connections:
                return "a client has connected to the new version"
        return ""

    async def close(self) -> None:
        """Do nothing."""


def checkpoint_ports(
    live: LiveVolumes, storage: VolumeStorage, restic: SimRestic, dockerd: Dockerd
) -> CheckpointPorts:
    """Return the ports of one machine."""

    async def monitor(volumes: tuple[str, ...]) -> SimMonitor:
        return SimMonitor(dockerd, volumes)

    return CheckpointPorts(live, SimExchange(live, storage, restic.directories), monitor)
