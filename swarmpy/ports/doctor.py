"""The port for the checks that `swarmpy doctor` makes on a host."""

from typing import Protocol

from swarmpy.model.streams.doctor import Report


class HostDoctor(Protocol):
    """Checks this node's host."""

    async def examine(self) -> Report:
        """Return the findings. Raises Unavailable."""
