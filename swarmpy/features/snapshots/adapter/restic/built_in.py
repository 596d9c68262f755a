"""Creates built-in repositories, and serves them to the gateway and, on a loopback port, to restic."""

import asyncio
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
from swarmpy.features.snapshots.adapter.restic.rclone import LISTING_TYPE, USER
from swarmpy.features.snapshots.adapter.restic.storage import MAX_UPLOADS, Download, Storage
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.streams.store import NodeStore, Session
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Repository
from swarmpy.model.streams.snapshot_store import MAX_FILE_BYTES, PATH
from swarmpy.ports import MAX_CHUNK_BYTES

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


class _Files:
    """The files of a session, by their paths in restic's REST protocol. Its methods raise ResticError."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._last_pack: tuple[str, bytes | None] = ("", None)
        """restic reads a pack in many ranges, but only all of it can be checked."""

    async def answer(self, method: str, path: str, body: bytes = b"") -> bytes | None:
        """Return a file or a listing, b"" after a change, or None if there is no such file."""
        if (found := PATH.fullmatch(path.lstrip("/"))) is None:
            return None
        try:
            return await self._answer(method, found["directory"] or "", found["name"], body)
        except ClusterError as error:
            raise ResticError(str(error)) from None

    async def _answer(self, method: str, directory: str, name: str, body: bytes) -> bytes | None:
        kind, _, key = name.partition("/")
        if name.endswith("/"):
            files = (await self._session.list(directory, name)).items()
            return msgspec.json.encode(
                [{"name": path.rpartition("/")[2], "size": one.size} for path, one in files]
            )
        if kind == "data":
            name = f"data/{key[:2]}/{key}"  # the protocol leaves this level out
        if method == "POST":
            await self._session.write(directory, name, body)
            return b""
        if method == "DELETE":
            await self._session.remove(directory, name)
            return b""
        path, content = self._last_pack
        if path != f"{directory}/{name}" or content is None:
            content = await self._session.read(directory, name)
            if kind == "data":
                self._last_pack = f"{directory}/{name}", content
        return content


class _Front:
    """The HTTP server for this manager's own restic."""

    def __init__(self, files: _Files) -> None:
        self.password = secrets.token_hex()
        self.listeners: Listeners = []
        self._files = files

    async def handle(self, request: web.BaseRequest) -> web.Response:
        given = request.headers.get("Authorization", "").encode(errors="replace")
        if not hmac.compare_digest(given, aiohttp.encode_basic_auth(USER, self.password).encode()):
            return web.Response(status=401)
        body = await request.clone(client_max_size=MAX_FILE_BYTES).read()
        try:
            content = await self._files.answer(request.method, request.path, body)
        except ResticError as error:
            for listener in self.listeners:
                listener(str(error))
            return web.Response(status=507)
        if content is None:
            return web.Response(status=404)
        if request.path.endswith("/"):
            return web.Response(body=content, content_type=LISTING_TYPE)
        return web.Response(
            body=content[request.http_range], status=206 if "Range" in request.headers else 200
        )


@asynccontextmanager
async def reached(
    store: NodeStore | None, repository: Repository
) -> AsyncIterator[tuple[Repository, Listeners]]:
    """Yield any repository as restic on this manager can open it."""
    if not repository.is_built_in:
        yield repository, []
        return
    async with _required(store).session() as session:
        front = _Front(_Files(session))
        runner = web.ServerRunner(web.Server(front.handle, access_log=None), shutdown_timeout=0.1)
        await runner.setup()
        try:
            listener = socket.create_server(("127.0.0.1", 0))
            await web.SockSite(runner, listener).start()
            address = f"{USER}:{front.password}@127.0.0.1:{listener.getsockname()[1]}"
            location = f"rest:http://{address}/{_directory(repository)}"
            yield Repository(location=location, password=repository.password), front.listeners
        finally:
            await runner.cleanup()


async def _chunks(content: bytes) -> AsyncIterator[bytes]:
    for start in range(0, len(content), MAX_CHUNK_BYTES):
        yield content[start : start + MAX_CHUNK_BYTES]


class _Storage(Storage):
    """The gateway's view of the files, whose writes are atomic."""

    def __init__(self, location: str, files: _Files) -> None:
        self.location = location
        self._files = files
        self._uploads = asyncio.Semaphore(MAX_UPLOADS)

    def error(self) -> ResticError:
        return ResticError("the built-in repository did not answer")

    @asynccontextmanager
    async def download(self, method: str, path: str, byte_range: str = "") -> AsyncIterator[Download | None]:
        if (content := await self._files.answer(method, path)) is None:
            yield None
            return
        first, _, last = byte_range.removeprefix("bytes=").partition("-")
        content = content[int(first or 0) : int(last) + 1 if last else None]
        yield Download(206 if byte_range else 200, len(content), _chunks(content if method == "GET" else b""))

    async def write(self, path: str, body: IO[bytes]) -> None:
        async with self._uploads:
            try:
                content = await asyncio.to_thread(body.read, MAX_FILE_BYTES + 1)
            except OSError as error:
                raise ResticError(f"cannot read a temporary file: {error.strerror}") from None
            if len(content) > MAX_FILE_BYTES:
                raise ResticError(f"a file has over {MAX_FILE_BYTES >> 20} MiB: configure a repository")
            if await self._files.answer("POST", path, content) is None:
                raise ResticError(f"{path} is not a file of a repository")

    async def move(self, source: str, target: str) -> None:
        await self.write(target, io.BytesIO(await self.read(source) or b""))
        await self.remove(source)

    async def remove(self, path: str) -> None:
        await self._files.answer("DELETE", path)


@asynccontextmanager
async def serving(store: NodeStore | None, storage: Repository) -> AsyncIterator[Storage]:
    """Serve the storage to the gateway, as `rclone.serving` does."""
    async with _required(store).session(for_nodes=True) as session:
        yield _Storage(storage.location, _Files(session))
