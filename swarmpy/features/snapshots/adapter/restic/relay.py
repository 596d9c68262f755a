"""A node's end of the gateway: a loopback server that passes restic's REST requests on to the manager."""

import asyncio
import hmac
import secrets
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from http import HTTPStatus
from itertools import count

import aiohttp
import msgspec
from aiohttp import web

from swarmpy.features.snapshots.adapter.restic.rclone import LISTING_TYPE, USER
from swarmpy.model.streams.snapshots import StorageRequest
from swarmpy.ports import MAX_CHUNK_BYTES, Body, Channel, TransportError

FINAL = HTTPStatus.INSUFFICIENT_STORAGE
"""The manager's status for a request that would fail again."""
_clients: dict[Callable[[str], None], str] = {}
"""The repository of each running restic. A relay's URL is unique, and each call has an adapter of its own."""


@contextmanager
def abort_if_refused(location: str, abort: Callable[[str], None]) -> Iterator[None]:
    """Call `abort` if a request to `location` gets the status `FINAL`. restic would retry for minutes."""
    _clients[abort] = location
    try:
        yield
    finally:
        del _clients[abort]


def _abort_clients(location: str) -> None:
    for abort, used in _clients.items():
        if used == location:
            abort("restic was interrupted")


class _Relay:
    def __init__(self, channel: Channel, port: int) -> None:
        self.password = secrets.token_hex()
        """Keeps the host's other users and containers out."""
        self.url = f"http://{USER}:{self.password}@127.0.0.1:{port}"
        self._channel = channel
        self._ids = count()
        self._sending = asyncio.Lock()
        self._replies: dict[int, asyncio.Queue[Body]] = {}
        """Unbounded, so that no reply holds up another. restic asks for a few packs at a time."""

    async def receive(self) -> None:
        """Hand each message to the request that it answers. Raises TransportError at the end."""
        while True:
            message = await self._channel.recv()
            if (replies := self._replies.get(message["id"])) is not None:
                replies.put_nowait(message)

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        given = request.headers.get("Authorization", "").encode(errors="replace")
        if not hmac.compare_digest(given, aiohttp.encode_basic_auth(USER, self.password).encode()):
            return web.Response(status=401)
        key = next(self._ids)
        replies = self._replies[key] = asyncio.Queue()
        try:
            await self._send(key, request)
            head = await replies.get()
            if head["status"] == FINAL:
                _abort_clients(f"rest:{self.url}/{request.path.split('/')[1]}/")
            return await _respond(request, head, replies)
        except TransportError, ConnectionError:
            return web.Response(status=502)
        finally:
            del self._replies[key]

    async def _send(self, key: int, request: web.BaseRequest) -> None:
        head = StorageRequest(key, request.method, request.path, request.headers.get("Range", ""))
        async with self._sending:
            await self._channel.send({"request": msgspec.to_builtins(head)})
            with suppress(ConnectionError, aiohttp.ClientError):  # the manager refuses an incomplete file
                async for data in request.content.iter_chunked(MAX_CHUNK_BYTES):
                    await self._channel.send({"data": data})
            await self._channel.send({"end": True})


async def _respond(request: web.BaseRequest, head: Body, replies: asyncio.Queue[Body]) -> web.StreamResponse:
    response = web.StreamResponse(status=head["status"])
    response.content_length = head["size"]
    if request.path.endswith("/"):
        response.content_type = LISTING_TYPE
    await response.prepare(request)
    while "data" in (message := await replies.get()):
        await response.write(message["data"])
    if not message["end"] and request.transport is not None:
        request.transport.close()
    return response


async def relay(channel: Channel) -> None:
    """Tell the manager the server's URL, and serve until the channel ends. Raises TransportError then."""
    listener = socket.create_server(("127.0.0.1", 0))
    relaying = _Relay(channel, listener.getsockname()[1])
    runner = web.ServerRunner(web.Server(relaying.handle, access_log=None), shutdown_timeout=0.1)
    await runner.setup()
    try:
        await web.SockSite(runner, listener).start()
        await channel.send({"url": relaying.url})
        await relaying.receive()
    finally:
        await runner.cleanup()
