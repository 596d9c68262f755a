"""The interface to the Compose projects in a node's Engine."""

from typing import Protocol

from swarmpy.model.objects import OldContainer, OldProject
from swarmpy.model.streams.takeovers import Found


class Projects(Protocol):
    """Every method may be repeated, and raises EngineError."""

    async def inspect(self, name: str) -> Found:
        """Return the project's containers, running or not, and what surrounds them."""

    async def container_ids(self, name: str) -> set[str]:
        """Return the IDs of the containers that `inspect` would return."""

    async def bind_volume(self, name: str, folder: str) -> None:
        """Create a volume that is bound to the folder. It is an error if it exists as anything else."""

    async def set_restart(self, container_id: str, policy: str, max_restarts: int = 0) -> None:
        """Change a container's restart policy."""

    async def stop(self, container_id: str) -> None:
        """Stop a container with its own signal and grace period."""

    async def remove_network(self, name: str) -> None:
        """Remove a network that Compose has created, if it exists."""

    async def create_networks(self, project: OldProject) -> None:
        """Create the project's networks, unless they exist."""

    async def reconnect(self, container: OldContainer, *, is_blocked: bool) -> None:
        """Have a stopped container join its networks by name when it starts, or else fail to start."""

    async def has_other_network(self, project: OldProject) -> bool:
        """Return whether a network that is not the project's has the name of one that is."""

    async def start(self, container_id: str) -> None:
        """Start a container."""

    async def is_starting(self, container_id: str) -> bool:
        """Return whether the container runs, and its health check has no result yet."""

    async def remove_unused(self, container_id: str) -> bool:
        """Remove a container but not its volumes, and return whether it is gone. It stays if it runs, has a
        restart policy, or has files outside its mounts.
        """
