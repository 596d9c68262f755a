"""Channels with older nodes, which use aiohttp's WebSocket implementation.

It masks client frames, and its server may send a rejection in the same packet as the upgrade response.
"""

from __future__ import annotations

import asyncio
import ssl
from collections.abc import AsyncIterator
from contextlib import suppress

import aiohttp
import pytest
from aiohttp import web

from swarmpy.adapters.wire import TransportSettings, codec, dialer
from swarmpy.pki import authorization
from swarmpy.pki.identity import (
    IdentityHolder,
    NodeIdentity,
    _load_ca_bundle,
    client_context,
    load_key,
    server_context,
)
from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of


def with_default_curves(made: ssl.SSLContext, identity: NodeIdentity, protocol: int) -> ssl.SSLContext:
    """Return the equivalent context with OpenSSL's default curves."""
    context = ssl.SSLContext(protocol)
    context.minimum_version = ssl.TLSVersion.TLSv1_3
    context.check_hostname = False
    context.verify_mode = made.verify_mode
    context.sslobject_class = made.sslobject_class
    _load_ca_bundle(context, identity.bundle_pem)
    load_key(context, identity.cert_pem, identity.key_pem)
    return context


def handshake(client: ssl.SSLContext, server: ssl.SSLContext) -> None:
    """Perform a TLS handshake. Raise `SSLError` on failure."""
    there, back = ssl.MemoryBIO(), ssl.MemoryBIO()
    left = [client.wrap_bio(back, there), server.wrap_bio(there, back, server_side=True)]
    for _ in range(4):
        for side in tuple(left):
            with suppress(ssl.SSLWantReadError):
                side.do_handshake()
                left.remove(side)
    assert not left


def test_curve_negotiation_with_older_nodes(town: NodeFactory) -> None:
    one, two = town.identity("m1"), town.identity("m2")
    client, server = client_context(one), server_context(two)
    older_client = with_default_curves(client, one, ssl.PROTOCOL_TLS_CLIENT)
    older_server = with_default_curves(server, two, ssl.PROTOCOL_TLS_SERVER)
    for pair in ((client, server), (older_client, server), (client, older_server)):
        handshake(*pair)
    older_client.set_ecdh_curve("secp384r1")  # as the only curve, unlike any real node
    with pytest.raises(ssl.SSLError):
        handshake(older_client, server)


SIZES = (0, 1, 100, 125, 126, 65_000, 70_000, 3_000_000)


def older_context(town: NodeFactory, node_id: str) -> ssl.SSLContext:
    return IdentityHolder(town.identity(node_id)).client_context()


async def next_frame(socket: aiohttp.ClientWebSocketResponse) -> bytes:
    """Return the next frame that is not a credit frame."""
    while codec.unpack_frame(said := await socket.receive_bytes())[0] == codec.CREDIT:
        continue
    return said


async def test_an_older_client(town: NodeFactory) -> None:
    server = await town.server(settings=TransportSettings(heartbeat=0.5))

    async def echo(channel, hello):
        await channel.send({"hello": hello})
        while True:
            await channel.send(await channel.recv())

    server.on_channel("raft", echo)
    async with (
        dialer.new_session(TransportSettings()) as session,
        session.ws_connect(
            f"https://{address_of(server)}/channel/raft", ssl=older_context(town, "m2"), heartbeat=0.5
        ) as socket,
    ):
        await socket.send_bytes(codec.pack([codec.HELLO, {"from": "m2"}, 1 << 24]))
        assert codec.unpack_frame(await socket.receive_bytes())[0] == codec.ACCEPT
        assert codec.unpack_frame(await socket.receive_bytes()) == (codec.DATA, [{"hello": {"from": "m2"}}])
        for size in SIZES:
            frame = codec.pack([codec.DATA, {"x": bytes(range(256)) * (size // 256) + b"y" * (size % 256)}])
            await socket.send_bytes(frame)
            assert await next_frame(socket) == frame
        hearing = asyncio.create_task(next_frame(socket))
        await asyncio.sleep(1.0)  # longer than either side's keepalive timeout
        await socket.send_bytes(frame)
        assert await hearing == frame


@pytest.fixture
async def older_server(town: NodeFactory) -> AsyncIterator[str]:
    """Serve a channel that rejects workers before their hello and echoes managers' messages."""

    async def serve(request: web.BaseRequest) -> web.StreamResponse:
        socket = web.WebSocketResponse(heartbeat=0.5, max_msg_size=1 << 24)
        await socket.prepare(request)
        if request.path.endswith("session"):
            error = codec.error_to_body(codec.rpc_error(authorization.REVOKED, "node w1 was removed"))
            await socket.send_bytes(codec.pack([codec.REJECT, error]))
            await socket.close()
            return socket
        await socket.receive_bytes()
        await socket.send_bytes(codec.pack([codec.ACCEPT, 1 << 24]))
        async for message in socket:
            await socket.send_bytes(message.data)
        return socket

    loop = asyncio.get_running_loop()
    server = await loop.create_server(
        web.Server(serve), "127.0.0.1", 0, ssl=IdentityHolder(town.identity("m1")).server_context()
    )
    yield f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    server.close()


async def test_an_older_server(town: NodeFactory, older_server: str) -> None:
    client = town.transport("m2", settings=TransportSettings(heartbeat=0.5))
    channel = await client.open(older_server, "raft", {})
    for size in SIZES:
        body = {"x": bytes(range(256)) * (size // 256)}
        await channel.send(body)
        assert await channel.recv() == body
    await asyncio.sleep(1.0)  # longer than either side's keepalive timeout
    await channel.send({"n": 1})
    assert await channel.recv() == {"n": 1}
    await channel.close()
    with pytest.raises(TransportError):
        await channel.recv()


async def test_rejection_in_same_packet_as_upgrade(town: NodeFactory, older_server: str) -> None:
    for _ in range(20):
        with pytest.raises(RemoteError, match="was removed") as refused:
            await town.transport("w1", "worker").open(older_server, "session", {})
        assert refused.value.data == {"reason": authorization.REVOKED}
