"""The port for the paths on a node that tasks bind-mount."""

from typing import Protocol

from swarmpy.model.streams.bind_sources import Source


class BindSources(Protocol):
    """The node's file system, as its Engine sees it."""

    async def inspect(self, path: str, *, details: bool) -> Source:
        """Describe `path`, following symbolic links. Raises OSError.

        The content at the path is read only if `details` is set.
        """

    async def create(self, path: str) -> None:
        """Create a directory and its parents, unless it exists. Raises OSError."""
