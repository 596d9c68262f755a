"""What the memory guard needs from the kernel."""

from collections.abc import Mapping
from typing import Protocol

from swarmpy.features.memory.plan.pressure import Reading


class HostMemory(Protocol):
    """No method waits for a disk, a thread or the Engine, which stall with the node. All raise OSError."""

    def is_shared(self) -> bool:
        """Return whether the readings are those of a larger machine, as for a node in a container."""

    def read(self, now: float) -> Reading:
        """Return the node's figures."""

    def uses(self, containers: Mapping[str, int]) -> dict[str, int]:
        """Return the bytes that cannot be dropped, of those that run. Takes each ID with a PID, or with 0."""

    def kill(self, container_id: str) -> None:
        """Kill all processes of a container that the last call of `uses` has found."""
