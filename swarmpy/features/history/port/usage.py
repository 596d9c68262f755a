"""The port for containers' counters that can be read without the Engine."""

from collections.abc import Mapping
from typing import Protocol

from swarmpy.model.streams.usage import Counters


class KernelUsage(Protocol):
    """The kernel's accounting of containers."""

    async def read(self, pids: Mapping[str, int]) -> Mapping[str, Counters]:
        """Return the CPU time and the memory by container ID, leaving out those that cannot be read."""
