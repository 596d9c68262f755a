"""Simulated `Gateway`, for a fake restic that keeps all repositories' snapshots in one table."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import count

from swarmpy.features.snapshots.port.gateway import Access, Contents, Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.ports import Channel, Stream


class SimGateway:
    """The gateway of all machines. `stored` has the restic snapshots by ID."""

    def __init__(self, stored: Mapping[str, ResticSnapshot]) -> None:
        self._stored = stored
        self._numbers = count()
        self._grants: dict[str, Grant] = {}
        """The grants in effect, by the location that the node was told."""

    def directory(self, repository: Repository) -> str:
        """Return the directory behind `repository`. Raises ResticError if its grant has ended."""
        if not repository.location.startswith("rest:"):
            return ""
        if repository.location not in self._grants:
            raise ResticError("connection refused")
        return self._grants[repository.location].directory

    async def check(self, _storage: Repository) -> None:
        """Find nothing wrong."""

    async def damaged_indexes(self, _storage: Repository, _directory: str) -> frozenset[str]:
        """Find none: the simulated storage has no files."""
        return frozenset()

    async def repair(
        self, _storage: Repository, _repositories: Mapping[str, Contents], _progress: Callable[[str], None]
    ) -> None:
        """Find nothing to repair."""

    async def repositories(self, _storage: Repository, _cluster_id: str) -> Mapping[str, Contents]:
        """See `Gateway.repositories`."""
        found: dict[str, Contents] = {}
        for order, item in enumerate(self._stored.values()):
            if item.directory:
                found.setdefault(item.directory, Contents()).snapshots[item.id] = order
        return found

    @asynccontextmanager
    async def serve(self, stream: Stream, grants: Sequence[Grant]) -> AsyncIterator[list[Access]]:
        """See `Gateway.serve`."""
        await stream.recv()
        own = {f"rest:{next(self._numbers)}": grant for grant in grants}
        self._grants |= own
        ended = asyncio.Event()

        async def watch() -> None:
            with suppress(ClusterError):
                await stream.recv()
            ended.set()

        watching = asyncio.create_task(watch())
        try:
            yield [Access(Repository(location=key, password=key), ended=ended) for key in own]
        finally:
            watching.cancel()
            for location in own:
                del self._grants[location]

    @asynccontextmanager
    async def extract(
        self, storage: Repository, snapshot: str, name: str, _size: int
    ) -> AsyncIterator[Grant]:
        """Copy nothing."""
        yield Grant(storage, name, restore=snapshot)

    async def relay(self, channel: Channel) -> None:
        """See `Gateway.relay`."""
        await channel.send({"url": ""})
        await channel.recv()
