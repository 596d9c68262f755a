"""The interface to the host's resource use, and to what takes up space in its Engine."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Protocol

from swarmpy.features.disks.plan.ledger import CacheRecord, EngineImage
from swarmpy.model.streams.disks import NodeUsage


class HostResources(Protocol):
    """Measures the host."""

    def locate(self, engine_info: Mapping[str, Any]) -> None:
        """Find the Engine's directories, given its GET /info."""

    async def measure(self) -> NodeUsage:
        """Return the current use. A directory that cannot be read is left out."""

    async def free_copies(self, percent: int) -> None:
        """Remove snapshots' unused local copies until less than `percent` of the Engine's disk is used."""

    async def log_bytes(self, container_ids: list[str]) -> int:
        """Return the size of these containers' log files."""


class DiskTester(Protocol):
    """Makes test writes to the disks of swarmpy's state and of the Engine's data."""

    def disks(self, engine_info: Mapping[str, Any]) -> Mapping[str, str]:
        """Return a directory on each disk, by the disk's name. This waits for none of them."""

    async def write(self, directory: str) -> None:
        """Write to the directory's disk durably, however long that takes. Raises OSError."""

    async def clean(self, directory: str) -> None:
        """Delete what `write` has left, if the disk works."""


class EngineStorage(Protocol):
    """The local Engine's images and build cache. All methods raise `EngineError`."""

    async def images(self, cluster_id: str = "") -> list[EngineImage]:
        """List all images. With `cluster_id`, also find their containers."""

    async def identify(self, reference: str) -> tuple[str, int]:
        """Return an image's ID, and when it was created in ns since the epoch."""

    async def remove_image(self, image: EngineImage) -> None:
        """Remove an image and its finished containers, unless it has got other tags or containers."""

    async def build_cache(self) -> list[CacheRecord]:
        """List BuildKit's cache."""

    async def remove_cache(self, record: CacheRecord) -> bool:
        """Remove a record unless it is in use or others build on it, and return whether it is gone."""


@dataclass(frozen=True, slots=True)
class DiskPorts:
    """A node's access to its disks."""

    host: HostResources
    storage: EngineStorage
