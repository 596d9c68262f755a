"""The WebSocket under a channel: frames as 0.7.0 writes them, and unusual answers to the upgrade request."""

import asyncio
import os
from collections.abc import AsyncIterator

import pytest
from aiohttp import web

from swarmpy.adapters.wire import codec
from swarmpy.pki import authorization
from swarmpy.pki.identity import (
    IdentityHolder,
)
from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of

SIZES = (10, 125, 126, 65_535, 65_536, 3_000_000)


def frame_of_0_7(data: bytes) -> bytes:
    """Return a client's binary frame, with a mask of zeros."""
    if len(data) < 126:
        length = bytes([0x80 | len(data)])
    else:
        length = b"\xfe" + len(data).to_bytes(2) if len(data) < 1 << 16 else b"\xff" + len(data).to_bytes(8)
    return b"\x82" + length + bytes(4) + data


async def test_frames_with_a_mask_of_zeros_are_read(town: NodeFactory) -> None:
    received = asyncio.Queue()

    async def collect(channel, _hello):
        while True:
            received.put_nowait(await channel.recv())

    server = await town.server()
    server.on_channel("raft", collect)
    channel = await town.transport("m2").open(address_of(server), "raft", {})
    for size in SIZES:
        body = {"x": os.urandom(size)}
        channel.transport.write(frame_of_0_7(codec.pack([codec.DATA, body])))
        assert await received.get() == body


@pytest.fixture
async def other_server(town: NodeFactory) -> AsyncIterator[str]:
    """Reject a session before its hello, and redirect other channels to that."""

    async def serve(request: web.BaseRequest) -> web.StreamResponse:
        if not request.path.endswith("session"):
            return web.Response(status=307, headers={"Location": "/channel/session"})
        socket = web.WebSocketResponse()
        await socket.prepare(request)
        error = codec.error_to_body(codec.rpc_error(authorization.REVOKED, "node w1 was removed"))
        await socket.send_bytes(codec.pack([codec.REJECT, error]))
        await socket.close()
        return socket

    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        web.Server(serve), "127.0.0.1", 0, ssl=IdentityHolder(town.identity("m1")).server_context()
    )
    yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    server.close()


async def test_a_redirect_is_not_followed(town: NodeFactory, other_server: str) -> None:
    with pytest.raises(TransportError, match="closed the connection"):
        await town.transport("m2").open(other_server, "raft", {})


async def test_rejection_in_same_packet_as_upgrade(town: NodeFactory, other_server: str) -> None:
    for _ in range(20):
        with pytest.raises(RemoteError, match="was removed") as refused:
            await town.transport("w1", "worker").open(other_server, "session", {})
        assert refused.value.data == {"reason": authorization.REVOKED}
