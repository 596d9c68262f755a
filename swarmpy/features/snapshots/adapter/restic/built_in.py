"""Serves the built-in repository over restic's REST protocol on a loopback port, in place of rclone."""

import hashlib
import hmac
import io
import secrets
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import IO

import aiohttp
import msgspec
from aiohttp import web

from swarmpy.features.snapshots.adapter.restic.keys import MasterKey
from swarmpy.features.snapshots.adapter.restic.process import repository_version
from swarmpy.features.snapshots.adapter.restic.rclone import LISTING_TYPE, USER, Server
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.store import NodeStore, Session
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Repository
from swarmpy.model.streams.snapshot_store import MAX_FILE_BYTES, PATH

Listeners = list[Callable[[str], None]]
"""Each is called with the message of every failure."""


def _directory(repository: Repository) -> str:
    return repository.location.partition("/")[2]


def _required(store: NodeStore | None) -> NodeStore:
    if store is None:
        raise ResticError("only a manager reaches the built-in repository")
    return store


async def exists(store: NodeStore | None, repository: Repository) -> bool:
    """Return whether a built-in repository has been created."""
    async with _required(store).session() as session:
        return await session.read(_directory(repository), "config") is not None


async def create(store: NodeStore | None, repository: Repository) -> tuple[bytes, MasterKey]:
    """Create a repository, and return its `config` and its keys.

    `restic init` would take seconds to calibrate and apply a key derivation that a random password does not
    need, and every later command would repeat that derivation.
    """
    directory = _directory(repository)
    key = MasterKey.generate()
    key_file = key.key_file(repository.password)
    config = key.config_file(await repository_version())
    async with _required(store).session() as session:
        if await session.list(directory, "keys/") or await session.read(directory, "config") is not None:
            raise ResticError(f"cannot create {repository.location}: it already has a key or a config file")
        await session.write(directory, f"keys/{hashlib.sha256(key_file).hexdigest()}", key_file)
        await session.write(directory, "config", config)
    return config, key


class _Front:
    def __init__(self, session: Session) -> None:
        self.password = secrets.token_hex()
        self.listeners: Listeners = []
        self._session = session
        self._last_pack: tuple[str, bytes | None] = ("", None)
        """restic reads a pack in many ranges, but only all of it can be checked."""

    async def handle(self, request: web.BaseRequest) -> web.Response:
        given = request.headers.get("Authorization", "").encode(errors="replace")
        if not hmac.compare_digest(given, aiohttp.encode_basic_auth(USER, self.password).encode()):
            return web.Response(status=401)
        if "create" in request.query:
            return web.Response()
        if (path := PATH.fullmatch(request.path.lstrip("/"))) is None:
            return web.Response(status=404)
        try:
            return await self._answer(request, path["directory"] or "", path["name"])
        except (ResticError, ClusterError) as error:
            for listener in self.listeners:
                listener(str(error))
            return web.Response(status=507)

    async def _answer(self, request: web.BaseRequest, directory: str, name: str) -> web.Response:
        kind, _, key = name.partition("/")
        if name.endswith("/"):
            files = (await self._session.list(directory, name)).items()
            listing = [{"name": path.rpartition("/")[2], "size": file.size} for path, file in files]
            return web.Response(body=msgspec.json.encode(listing), content_type=LISTING_TYPE)
        if kind == "data":
            name = f"data/{key[:2]}/{key}"  # the protocol leaves this level out
        if request.method == "POST":
            await self._session.write(
                directory, name, await request.clone(client_max_size=MAX_FILE_BYTES).read()
            )
            return web.Response()
        if request.method == "DELETE":
            await self._session.remove(directory, name)
            return web.Response()
        path, content = self._last_pack
        if path != request.path or content is None:
            content = await self._session.read(directory, name)
            if kind == "data":
                self._last_pack = request.path, content
        if content is None:
            return web.Response(status=404)
        return web.Response(
            body=content[request.http_range], status=206 if "Range" in request.headers else 200
        )


@asynccontextmanager
async def _listening(store: NodeStore | None, *, for_nodes: bool) -> AsyncIterator[tuple[str, Listeners]]:
    """Yield the URL of a server for the duration of the block."""
    async with _required(store).session(for_nodes=for_nodes) as session:
        front = _Front(session)
        runner = web.ServerRunner(web.Server(front.handle, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            listener = socket.create_server(("127.0.0.1", 0))
            await web.SockSite(runner, listener).start()
            yield f"http://{USER}:{front.password}@127.0.0.1:{listener.getsockname()[1]}/", front.listeners
        finally:
            await runner.cleanup()


@asynccontextmanager
async def reached(
    store: NodeStore | None, repository: Repository
) -> AsyncIterator[tuple[Repository, Listeners]]:
    """Yield any repository as restic on this manager can open it."""
    if not repository.is_built_in:
        yield repository, []
        return
    async with _listening(store, for_nodes=False) as (url, listeners):
        yield (
            Repository(location=f"rest:{url}{_directory(repository)}", password=repository.password),
            listeners,
        )


class _Client(Server):
    """The gateway's view of the server, whose writes are atomic."""

    def __init__(self, repository: Repository, url: str, session: aiohttp.ClientSession) -> None:
        super().__init__(repository, "", session)
        self._url = url

    def error(self) -> ResticError:
        return ResticError(self._log or "the built-in repository did not answer")

    async def write(self, path: str, body: IO[bytes]) -> None:
        async with self._uploads:
            await self._upload(path, body)

    async def move(self, source: str, target: str) -> None:
        await self.write(target, io.BytesIO(await self.read(source) or b""))
        await self.remove(source)


@asynccontextmanager
async def serving(store: NodeStore | None, storage: Repository) -> AsyncIterator[Server]:
    """Serve the storage to the gateway, as `rclone.serving` does."""
    async with (
        _listening(store, for_nodes=True) as (url, listeners),
        aiohttp.ClientSession(
            timeout=aiohttp.ClientTimeout(), connector=aiohttp.TCPConnector(limit=0)
        ) as session,
    ):
        client = _Client(storage, url, session)
        listeners.append(client.note)
        yield client
