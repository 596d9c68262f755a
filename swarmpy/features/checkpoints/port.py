"""The interfaces to a node's copies of volumes, and to its evidence of who has reached a container."""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model.streams.snapshots import CopyRecord
from swarmpy.model.streams.volumes import LocalVolume, Pass


class Copies(Protocol):
    """One copy for each volume, which is removed with it. Methods raise VolumeError or EngineError."""

    async def read(self, volume: LocalVolume) -> CopyRecord | None:
        """Return the record of the volume's copy, or None if it has no readable one."""

    async def write(self, volume: LocalVolume, record: CopyRecord) -> None:
        """Replace the record, atomically and durably."""

    async def forget(self, volume: LocalVolume) -> None:
        """Delete the record. This works on a full disk."""

    async def check_room(self, volumes: Sequence[LocalVolume], threshold: int) -> None:
        """Fail unless copies of the measured volumes leave the disk below `threshold` percent."""

    async def update(self, volume: LocalVolume, kind: Pass) -> None:
        """Run a pass. After `Pass.VERIFY`, the copy of an idle volume is exact and on disk."""

    async def identity(self, volume: LocalVolume) -> int:
        """Return a number that `put_back` changes, and that neither writes nor a reboot do."""

    async def put_back(self, volume: LocalVolume, aside: str) -> None:
        """Make the copy the volume's content, atomically and durably. The replaced data is not deleted."""

    async def set_aside(self, volume: LocalVolume, aside: str) -> None:
        """After `put_back`, see that the volume `aside` has the replaced data. This may be repeated."""

    async def remove(self, volume: LocalVolume) -> None:
        """Delete the files of the copy, and leave its record."""


class AccessMonitor(Protocol):
    """Watches every way to some volumes that leads through this node's Engine or a container's network."""

    def expect(self, container_id: str) -> None:
        """Note that a container of the new version is about to start. Any other counts as an access."""

    def add_sandbox(self, path: str) -> None:
        """Watch the network namespace of such a container, which is about to be mounted at `path`."""

    async def check(self, *, final: bool) -> str:
        """Return how a client may have reached the data, or "". A gap in the evidence is such a way.

        Only a `final` check, after the containers have ended, proves that none has.
        """

    async def close(self) -> None:
        """Stop watching."""


@dataclass(frozen=True, slots=True)
class CheckpointPorts:
    """`monitor` starts to watch the named volumes, and raises EngineError."""

    copies: Copies
    monitor: Callable[[tuple[str, ...]], Awaitable[AccessMonitor]]
