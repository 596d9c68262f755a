"""The interface to the main process of a container."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from swarmpy.ports import Stream

Relay = Callable[[Stream], Awaitable[None]]
"""Copies input from a stream and output to it, until the output ends."""


class Consoles(Protocol):
    """All methods raise `EngineError`."""

    def attach(self, container_id: str, /) -> AbstractAsyncContextManager[Relay]:
        """Connect to the container's standard streams for the block."""

    async def signal(self, container_id: str, name: str, /) -> None:
        """Send a signal, such as SIGINT."""

    async def resize(self, container_id: str, rows: int, columns: int, /) -> None:
        """Set the size of the container's terminal."""
