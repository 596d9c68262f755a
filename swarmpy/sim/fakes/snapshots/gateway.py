"""Simulated `Gateway`, for a fake restic that keeps all repositories' snapshots in one table."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from itertools import count

from swarmpy.features.snapshots.port.gateway import Access, Contents, Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.store import NodeStore, Session
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import ResticSnapshot
from swarmpy.ports import Channel, Stream

type Work = Callable[[Session], Awaitable[bool]]
type Request = tuple[Work, asyncio.Future[bool | ResticError]]
"""What a node wants of the built-in repository, and the outcome."""


class SimGateway:
    """The gateway of all machines. `stored` has the restic snapshots by ID."""

    def __init__(self, stored: Mapping[str, ResticSnapshot]) -> None:
        self._stored = stored
        self._numbers = count()
        self._grants: dict[str, Grant] = {}
        """The grants in effect, by the location that the node was told."""
        self._requests: dict[str, asyncio.Queue[Request]] = {}
        """By the same locations, the way to the manager for a grant in the built-in repository."""
        self.store: NodeStore | None = None

    def is_built_in(self, repository: Repository) -> bool:
        """Return whether `repository` is the built-in one, or a grant in it."""
        return repository.is_built_in or repository.location in self._requests

    def session(self) -> AbstractAsyncContextManager[Session]:
        """Open the built-in repository."""
        assert self.store is not None
        return self.store.session()

    async def put(self, repository: Repository, name: str, content: bytes) -> None:
        """Store a file in the built-in repository."""
        directory = self.directory(repository)

        async def write(session: Session) -> bool:
            if not repository.is_built_in and await session.read(directory, "config") is None:
                await session.write(directory, "config", b"config")
            await session.write(directory, name, content)
            return True

        await self._in_session(repository, write)

    async def has(self, repository: Repository, name: str) -> bool:
        """Return whether a file of the built-in repository can be read."""
        directory = self.directory(repository)

        async def read(session: Session) -> bool:
            return await session.read(directory, name) is not None

        return await self._in_session(repository, read)

    async def _in_session(self, repository: Repository, work: Work) -> bool:
        """Run `work`, for a node on the manager that has granted it access."""
        if repository.is_built_in:
            async with self.session() as session:
                return await work(session)
        outcome: asyncio.Future[bool | ResticError] = asyncio.get_running_loop().create_future()
        self._requests[repository.location].put_nowait((work, outcome))
        result = await outcome
        if isinstance(result, ResticError):
            raise ResticError(str(result))
        return result

    async def _pass_on(self, requests: asyncio.Queue[Request]) -> None:
        while True:
            work, outcome = await requests.get()
            result: bool | ResticError
            try:
                async with self.session() as session:
                    result = await work(session)
            except ResticError as error:
                result = error
            if not outcome.done():
                outcome.set_result(result)

    def directory(self, repository: Repository) -> str:
        """Return the directory behind `repository`. Raises ResticError if its grant has ended."""
        if not repository.location.startswith("rest:"):
            return repository.location.partition("/")[2] if repository.is_built_in else ""
        if repository.location not in self._grants:
            raise ResticError("connection refused")
        return self._grants[repository.location].directory

    async def check(self, storage: Repository) -> None:
        """Find nothing wrong, unless the built-in repository has yet to be created."""
        if storage.is_built_in:
            async with self.session() as session:
                if await session.read("", "config") is None:
                    raise ResticError("there is no repository", missing=True)

    async def discard_unfinished(self, _storage: Repository) -> None:
        """Find nothing to discard."""

    async def damaged_indexes(self, _storage: Repository, _directory: str) -> frozenset[str]:
        """Find none: the simulated storage has no files."""
        return frozenset()

    async def repair(
        self, _storage: Repository, _repositories: Mapping[str, Contents], _progress: Callable[[str], None]
    ) -> None:
        """Find nothing to repair."""

    async def repositories(self, storage: Repository, _cluster_id: str) -> Mapping[str, Contents]:
        """See `Gateway.repositories`."""
        if storage.is_built_in and self.store is not None:
            return await self.store.repositories()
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
        requests = asyncio.Queue[Request]()
        self._requests |= {key: requests for key, grant in own.items() if grant.storage.is_built_in}
        passing = asyncio.create_task(self._pass_on(requests))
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
            passing.cancel()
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
