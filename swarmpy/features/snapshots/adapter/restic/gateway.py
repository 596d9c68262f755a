"""`RcloneGateway`: the `Gateway` port. It opens the repositories of grants, and shares rclone among them."""

import asyncio
import hashlib
import io
import logging
import posixpath
import secrets
import shutil
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, field
from datetime import datetime
from pathlib import Path

import msgspec

from swarmpy.features.snapshots.adapter.restic import built_in, damage, rclone
from swarmpy.features.snapshots.adapter.restic.guard import Guard
from swarmpy.features.snapshots.adapter.restic.keys import MasterKey
from swarmpy.features.snapshots.adapter.restic.relay import relay
from swarmpy.features.snapshots.adapter.restic.session import Session
from swarmpy.features.snapshots.adapter.restic.storage import Storage
from swarmpy.features.snapshots.port.gateway import Access, Contents, Grant
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.store import NodeStore
from swarmpy.model import decoding
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import RESTIC_ID, SCRATCH, cluster_directory, is_volume_directory, within
from swarmpy.ports import Channel, Stream

logger = logging.getLogger(__name__)

URL_TIMEOUT = 30.0
MAX_URL_LENGTH = 200
MAX_OPENING = 2
"""How many repositories are opened at a time. restic takes half a second and 60 MB to derive a key."""
REMOVAL_TIMEOUT = 120.0


class _Listed(msgspec.Struct, rename="pascal"):
    path: str
    mod_time: datetime


@dataclass(slots=True)
class _Shared:
    """An rclone server that is shared, and runs for as long as it has users."""

    stack: AsyncExitStack = field(default_factory=AsyncExitStack)
    starting: asyncio.Lock = field(default_factory=asyncio.Lock)
    server: Storage | None = None
    users: int = 0


class RcloneGateway:
    """Implements `Gateway`. `cache` is a directory for temporary files."""

    def __init__(self, restic: Restic, cache: Path, store: NodeStore | None) -> None:
        self._store = store
        self._restic = restic
        self._cache = cache
        self._servers = defaultdict[bytes, _Shared](_Shared)
        self._keys: dict[bytes, MasterKey] = {}
        """By the content of the repository's `config`, which is encrypted and therefore unique."""
        self._opening = asyncio.Semaphore(MAX_OPENING)
        self._extracts: dict[str, int] = {}
        """The sizes of the scratch repositories on this node's disk, by name."""
        self._scanner = damage.Scanner()
        self._repaired: dict[str, Contents] = {}
        """By directory, what each repository held before its last complete repair."""

    async def check(self, storage: Repository) -> None:
        """Test that rclone finds the main repository where restic does."""
        if storage.is_built_in:
            if not await built_in.exists(self._store, storage):
                raise ResticError("the built-in repository has no snapshot yet", missing=True)
        elif b"config" not in (await rclone.output(storage, "", "lsf", "--files-only") or b"").split():
            raise ResticError(f"rclone finds no repository at {storage.location}: check the location")

    async def check_writing(self, storage: Repository, cluster_id: str) -> None:
        """Test write access: store, read and remove a lock file.

        A lock is used because a backup needs no permission to remove any other kind of file.
        """
        content = secrets.token_bytes()
        name = hashlib.sha256(content).hexdigest()
        # The leading dot keeps this name from being any volume's.
        grant = Grant(storage, f"{cluster_directory(cluster_id)}/.probe-{name[:8]}")
        path = f"{grant.directory}/node/locks/{name}"
        try:
            async with self._server(storage) as server:
                await server.write(path, io.BytesIO(content))
                if await server.read(path) != content:
                    await rclone.output(storage, path, "cat")  # unlike the server, it reports the reason
                    raise ResticError(f"{path} was stored but cannot be read back: check the permissions")
                await server.remove(path)
        finally:
            await self._remove(grant)

    async def discard_unfinished(self, storage: Repository) -> None:
        """Set aside the key of a main repository whose creation was interrupted."""
        async with self._server(storage) as server:
            await damage.set_aside_unused_keys(server, "")

    async def damaged_indexes(self, storage: Repository, directory: str) -> frozenset[str]:
        """Read the index files that are not yet known to be intact."""
        async with self._server(storage) as server:
            return frozenset(await self._scanner.damaged(server, f"{directory}/index"))

    async def repair(
        self, storage: Repository, repositories: Mapping[str, Contents], progress: Callable[[str], None]
    ) -> None:
        """Repair one repository after the other, over the same connections.

        A repository whose files have the same sizes as before its last repair is skipped, so that a
        snapshot's cost depends only on what has changed.
        """
        self._repaired = {key: one for key, one in self._repaired.items() if repositories.get(key) == one}
        async with self._server(storage) as server:
            for directory in sorted(repositories.keys() - self._repaired.keys()):
                contents = repositories[directory]
                progress(directory)
                try:
                    await self._repair(server, within(storage, directory), directory, contents)
                    if contents.sizes and contents.snapshots and not contents.locked:
                        self._repaired[directory] = contents
                except ResticError as error:
                    logger.warning("repository not repaired: directory=%s error=%r", directory, str(error))
                    await self.check(storage)  # do not wait for a dead storage once for each volume

    async def _repair(
        self, server: Storage, repository: Repository, directory: str, contents: Contents
    ) -> None:
        """Set a repository's damaged files aside, and rebuild its index if necessary.

        The rebuild recovers what the damaged files listed. Backups work even while a lock prevents it.
        """
        await damage.set_aside_damaged(server, self._scanner, directory)
        if await damage.needs_rebuild(server, directory):
            await self._restic.rebuild_index(repository)
            await damage.record_rebuild(server, directory)
        if not contents.snapshots:
            try:
                await self._restic.identify(repository)
            except ResticError:
                await damage.set_aside_unused_keys(server, directory)

    async def repositories(self, storage: Repository, cluster_id: str) -> Mapping[str, Contents]:
        """List the files of all repositories at once, except their data."""
        if storage.is_built_in and self._store is not None:
            return await self._store.repositories()
        root = cluster_directory(cluster_id)
        found = defaultdict[str, Contents](Contents)
        patterns = (f"--include=/*/*/{name}" for name in ("config", "snapshots/*", "locks/*"))
        command = ("lsjson", "--recursive", "--max-depth=4", "--files-only", "--no-mimetype", *patterns)
        if (output := await rclone.output(storage, root, *command)) is None:
            await self.check(storage)  # a mount that is gone has no such directory either
        try:
            files = decoding.from_json(output or b"[]", list[_Listed])
        except msgspec.MsgspecError as error:
            raise ResticError(f"cannot understand rclone's output: {error}") from None
        for file in files:
            volume, node_id, kind, *name = file.path.split("/")
            directory = f"{root}/{volume}/{node_id}"
            if is_volume_directory(directory):
                found[directory].locked |= kind == "locks"
                if kind == "snapshots" and RESTIC_ID.fullmatch(name[0]):
                    found[directory].snapshots[name[0]] = round(file.mod_time.timestamp() * 1e6) * 1000
        return dict(found)

    @asynccontextmanager
    async def serve(self, stream: Stream, grants: Sequence[Grant]) -> AsyncIterator[list[Access]]:
        """Serve a node's requests during the block.

        Raises ClusterError if the node does not start its relay.
        """
        try:
            url = (await asyncio.wait_for(stream.recv(), URL_TIMEOUT)).get("url")
        except TimeoutError:
            url = None
        if not isinstance(url, str) or len(url) > MAX_URL_LENGTH:
            raise Unavailable("the node did not start its relay to the storage: see its daemon log")
        async with AsyncExitStack() as servers:

            async def open_repository(grant: Grant) -> tuple[Storage, MasterKey]:
                server = await servers.enter_async_context(self._server(grant.storage))
                return server, await self._master_key(server, grant)

            guards = {
                str(number): Guard(grant, f"rest:{url}/{number}/", open_repository)
                for number, grant in enumerate(grants)
            }
            session = Session(stream, guards, self._cache)
            running = asyncio.create_task(session.run(), name="gateway")
            try:
                yield [guard.access for guard in guards.values()]
            finally:
                running.cancel()
                await asyncio.wait([running])
                await session.close()

    @asynccontextmanager
    async def scratch(self, storage: Repository, name: str) -> AsyncIterator[Grant]:
        """Create a scratch repository for the block.

        One that a former leader left under `name` is removed first.
        """
        grant = Grant(storage, f"{SCRATCH}/{name}")
        await self._remove(grant)
        try:
            await self._create(grant)
            yield grant
        finally:
            await self._remove(grant)

    @asynccontextmanager
    async def extract(self, storage: Repository, snapshot: str, name: str, size: int) -> AsyncIterator[Grant]:
        """Copy one snapshot into a scratch repository, and yield a grant for that copy.

        The copy is on this node's disk if it takes less than half of the free space, and otherwise in the
        storage.
        """
        async with AsyncExitStack() as stack:
            place = storage
            if await asyncio.to_thread(self._free_space) > 2 * (size + sum(self._extracts.values())):
                place = Repository(location=str(self._cache), password=storage.password)
                self._extracts[name] = size
                stack.callback(self._extracts.pop, name, None)
            try:
                grant = await stack.enter_async_context(self.scratch(place, name))
            except ResticError as error:
                raise ResticError(
                    "this snapshot is in the main repository, so a worker gets only a copy, which cannot be "
                    f"made: {error}; free disk space on the leader, use credentials that may write, or "
                    "restore to a manager"
                ) from None
            copy = within(place, grant.directory)
            await self._restic.copy(storage, snapshot, copy.location)
            if not (copied := await self._restic.snapshots(copy)):
                raise ResticError(f"restic snapshot {snapshot[:8]} is not in the repository")
            yield Grant(place, grant.directory, restore=copied[0].id)

    async def relay(self, channel: Channel) -> None:
        """Run the node's end of the relay."""
        await relay(channel)

    def _free_space(self) -> int:
        """Remove the copies that an earlier process has left, and return the cache's free bytes. Blocks."""
        for path in self._cache.glob(f"{SCRATCH}/*"):
            if path.name not in self._extracts:
                shutil.rmtree(path, ignore_errors=True)
        with suppress(OSError):
            self._cache.mkdir(mode=0o700, parents=True, exist_ok=True)
            return shutil.disk_usage(self._cache).free
        return 0

    @asynccontextmanager
    async def _server(self, storage: Repository) -> AsyncIterator[Storage]:
        key = msgspec.json.encode(storage)
        shared = self._servers[key]
        shared.users += 1
        try:
            async with shared.starting:
                if shared.server is None or shared.server.ended:
                    serving = (
                        built_in.serving(self._store, storage)
                        if storage.is_built_in
                        else rclone.serving(storage)
                    )
                    shared.server = await shared.stack.enter_async_context(serving)
            yield shared.server
        finally:
            shared.users -= 1
            if not shared.users:
                del self._servers[key]
                await shared.stack.aclose()

    async def _master_key(self, server: Storage, grant: Grant) -> MasterKey:
        path = f"{grant.directory}/config"
        repository = within(grant.storage, grant.directory)
        if (config := await server.read(path)) is None and not grant.restore:
            await damage.set_aside_unused_keys(server, grant.directory)
            if repository.is_built_in:
                config, key = await built_in.create(self._store, repository)
                self._keys[config] = key
                return key
            await self._create(grant)
            config = await server.read(path)
        if config is None:
            await self._restic.identify(repository)  # raises a more precise error
            raise server.error()
        if config not in self._keys:
            async with self._opening:
                self._keys[config] = MasterKey(await self._restic.master_key(repository))
        return self._keys[config]

    async def _create(self, grant: Grant) -> None:
        """Create the grant's repository.

        restic refuses to create a repository that exists. No directory is made where a mount is gone.
        """
        repository = within(grant.storage, grant.directory)
        if (path := Path(grant.storage.location)).is_absolute():
            try:
                for part in posixpath.dirname(grant.directory).split("/"):
                    path /= part
                    await asyncio.to_thread(path.mkdir, mode=0o700, exist_ok=True)
            except OSError as error:
                raise ResticError(f"cannot create {path}: {error.strerror}") from None
        async with self._opening:
            await self._restic.init(repository)

    async def _remove(self, grant: Grant) -> None:
        """Delete a scratch repository, and only log a failure.

        On S3, `purge` would also delete old versions, which takes further permissions.
        """
        command = "delete" if grant.storage.location.startswith("s3:") else "purge"
        try:
            async with asyncio.timeout(REMOVAL_TIMEOUT):
                if await rclone.output(grant.storage, grant.directory, "lsf"):
                    await rclone.output(grant.storage, grant.directory, command)
        except (ResticError, TimeoutError) as error:
            logger.warning(
                "scratch repository not removed: directory=%s error=%r", grant.directory, str(error)
            )
