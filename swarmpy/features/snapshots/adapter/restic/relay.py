"""A node's end of the gateway: a loopback server that passes restic's REST requests on to the manager."""

import asyncio
import hmac
import secrets
import socket
from contextlib import suppress
from itertools import count

import aiohttp
import msgspec
from aiohttp import web

from swarmpy.features.snapshots.adapter.restic.rclone import LISTING_TYPE, USER
from swarmpy.model.streams.snapshots import StorageRequest
from swarmpy.ports import MAX_CHUNK_BYTES, Body, Channel, TransportError


class _Relay:
    def __init__(self, channel: Channel) -> None:
        self.password = secrets.token_hex()
        """Keeps the host's other users and containers out."""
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
            return await _respond(request, replies)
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


async def _respond(request: web.BaseRequest, replies: asyncio.Queue[Body]) -> web.StreamResponse:
    head = await replies.get()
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
    relaying = _Relay(channel)
    runner = web.ServerRunner(web.Server(relaying.handle, access_log=None), shutdown_timeout=0.1)
    await runner.setup()
    try:
        listener = socket.create_server(("127.0.0.1", 0))
        await web.SockSite(runner, listener).start()
        port = listener.getsockname()[1]
        await channel.send({"url": f"http://{USER}:{relaying.password}@127.0.0.1:{port}"})
        await relaying.receive()
    finally:
        await runner.cleanup()
