"""What the built-in repository needs: a node's files, and a manager's way to the nodes."""

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from swarmpy.model.commands import AnyCommand, Result
from swarmpy.model.objects import Node
from swarmpy.model.streams.snapshot_store import File
from swarmpy.ports import Body, Stream
from swarmpy.state.cluster_state import ClusterState


class Control(Protocol):
    """The part of `ControlPlane` that a leader's loop has too."""

    async def read_state(self) -> ClusterState:
        """Return the current state."""

    async def submit(self, command: AnyCommand) -> Result:
        """Commit a command."""

    @property
    def open_stream(self) -> Callable[[Node, str, Body], AbstractAsyncContextManager[Stream]]:
        """Opens a stream to a node."""


class StoredFiles(Protocol):
    """A node's files, by paths that begin with a cluster's ID. The methods raise OSError."""

    def location(self, folder: str) -> str:
        """Return where a folder is, for restic."""

    async def list(self, folder: str) -> dict[str, File]:
        """Return all files below a folder, which need not exist, by their path within it."""

    async def read(self, path: str) -> bytes:
        """Return a file's content."""

    async def write(self, path: str, data: bytes) -> None:
        """Store a file durably. It gets its name only once all of it is there."""

    async def remove(self, path: str) -> int:
        """Remove a file, and return its size, or 0 if it does not exist."""

    async def space(self) -> tuple[int, int]:
        """Return the size of the disk and its free bytes, as `df` counts them."""
