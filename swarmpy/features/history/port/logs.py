"""The interface to the logs that one node keeps: its own and, on a manager, copies from other nodes."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping, Sequence
from typing import Protocol

from swarmpy.model.objects import HistoryPurge
from swarmpy.model.streams.kept_logs import Chunk, Holding, Query, SearchReply, Source

Containers = Mapping[str, Source | None]
"""By container ID, the task to record. None excludes a container for the rest of its life.

If a container's task differs from the last call, the container was restarted in place. The new task then owns
the lines from its `started` time on.
"""
Routed = Mapping[str, tuple[Source, int]]
"""By service name, the source to record its requests under, and the time when the service was created.

Earlier requests under that name are not this service's.
"""


class KeptLogs(Protocol):
    """Nothing here blocks the event loop. The methods raise OSError."""

    async def configure(self, limit: int, purges: Sequence[HistoryPurge]) -> None:
        """Set the size limit, which is 0 to record nothing, and carry out the purges that are new."""

    async def hold(self, engine_root: str, containers: Containers) -> None:
        """Open the containers' logs, so that they can be read even after the containers are removed."""

    async def record_output(self, engine_root: str, containers: Containers) -> None:
        """Store a bounded amount of new output.

        The log of a container that is no longer in `containers` is read to its end, and then forgotten.
        """

    async def record_requests(self, routed: Routed) -> None:
        """Store the requests that the node's proxy has logged since the last call."""

    async def copy(self, send: Callable[[list[Chunk]], Awaitable[None]]) -> bool:
        """Send some chunks that have no copy yet, newest first. Return whether there may be more."""

    async def add_copies(self, chunks: Sequence[Chunk]) -> None:
        """Store another node's chunks."""

    async def inventory(self) -> Mapping[int, Sequence[Holding]]:
        """Sum up each hour's lines by node, except those that are about to be copied or to expire."""

    def search(self, query: Query) -> AsyncGenerator[SearchReply]:
        """Yield the replies to a search."""

    async def tidy(self) -> None:
        """Delete what has expired, combine small chunks, and save how far each log has been read."""

    async def close(self) -> None:
        """Save and close everything. The next call opens it again."""
