"""The ports for putting a volume's local copy back, and for watching who has accessed a volume on a node."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.model.streams.volumes import LocalVolume


class Exchange(Protocol):
    """Exchanges a volume's data with its local copy. Methods raise VolumeError or EngineError."""

    async def check_room(self, volumes: Sequence[LocalVolume], threshold: int) -> None:
        """Fail unless copies of the measured volumes leave the disk below `threshold` percent."""

    async def identity(self, volume: LocalVolume) -> int:
        """Return a number that identifies the volume's data.

        `put_back` changes it; writes and reboots do not.
        """

    async def put_back(self, volume: LocalVolume, suffix: str) -> None:
        """Make the copy the volume's content, atomically and durably. The replaced data is not deleted."""

    async def set_aside(self, volume: LocalVolume, suffix: str) -> None:
        """After `put_back`, move the replaced data as `Checkpoint.suffix` says. This may be repeated."""


class AccessMonitor(Protocol):
    """Watches for any access to some volumes through this node's Engine or a container's network."""

    def expect(self, container_id: str) -> None:
        """Note that a container of the new version is about to start.

        Any other container counts as access.
        """

    def add_sandbox(self, path: str) -> None:
        """Watch the network namespace of such a container, which is about to be mounted at `path`."""

    async def check(self, *, final: bool) -> str:
        """Return how a client may have reached the data, or "". Incomplete evidence counts as an access.

        Only a `final` check, after the containers have ended, proves that no client has reached the data.
        """

    async def close(self) -> None:
        """Stop watching."""


@dataclass(frozen=True, slots=True)
class CheckpointPorts:
    """The ports that checkpoints use. `monitor` starts to watch the named volumes, and raises EngineError."""

    live: LiveVolumes
    exchange: Exchange
    monitor: Callable[[tuple[str, ...]], Awaitable[AccessMonitor]]
