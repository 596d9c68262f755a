"""The interface for reaching into containers on behalf of a user: exec, file copies and port forwarding."""

from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager
from socket import socket
from typing import Any, Protocol

from swarmpy.model.streams.task_access import Reply


class TaskAccess(Protocol):
    """Connections to the Engine and into its containers. All methods raise `EngineError`.

    The returned sockets are connected and non-blocking, and the caller closes them.
    """

    async def container_of_exec(self, exec_id: str) -> str:
        """Return the ID of the container that an exec instance belongs to."""

    async def stopped_bind_sources(self, container_id: str) -> list[str]:
        """Return the sources of a container's bind mounts, or nothing while it is running."""

    def request(
        self, method: str, path: str, query: Mapping[str, str], body: AsyncIterator[bytes] | None
    ) -> AbstractAsyncContextManager[tuple[Reply, AsyncIterator[bytes]]]:
        """Send a request to the Engine, and yield the response's head and body, whatever its status."""

    async def start_exec(self, exec_id: str, options: Mapping[str, Any]) -> socket:
        """Start an exec instance, and return the connection that carries its input and output."""

    async def connect(self, container_id: str, port: int) -> socket:
        """Connect to a TCP port from inside the container's network namespace."""

    async def layer_databases(self, container_id: str) -> tuple[str, ...]:
        """Return the paths of SQLite databases that a container has written outside its mounts."""
