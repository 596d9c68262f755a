"""A real loopback listener under abuse from unauthenticated clients and misbehaving nodes.

Legitimate peers are still served, resource use stays bounded, and no traceback is logged.
"""

import asyncio
import contextlib
import logging
import os
import resource
import ssl
import struct
import tracemalloc
from collections.abc import AsyncIterator, Iterator

import aiohttp
import pytest
from aiohttp import web

from swarmpy.adapters.wire import TlsTransport, TransportSettings, bootstrap_call, codec, dialer, fetch_bundle
from swarmpy.pki import authorization
from swarmpy.pki.ca import digest
from swarmpy.pki.identity import IdentityHolder, bootstrap_context
from swarmpy.pki.rate_limit import Rate
from swarmpy.pki.tokens import make_token
from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of
from tests.plugins.event_loops import virtual_now

MIB = 1024 * 1024


@pytest.fixture
def descriptors() -> Iterator[None]:
    """Raise the descriptor limit to allow thousands of sockets."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max(soft, min(hard, 8192)), hard))
    yield
    resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.fixture
async def server(town: NodeFactory, caplog: pytest.LogCaptureFixture) -> AsyncIterator[TlsTransport]:
    """Serve a few methods, and check afterwards that the log is clean."""
    transport = await town.server()

    async def ping(peer, body):
        return {}

    async def bundle(peer, body):
        return {"bundle": town.authority.cert_pem}

    async def session(channel, hello):
        while True:
            await channel.send(await channel.recv())

    for method in ("ping", "join"):
        transport.on_call(method, ping)
    transport.on_call("ca.bundle", bundle)
    transport.on_channel("session", session)
    with caplog.at_level(logging.INFO):
        yield transport
        await asyncio.sleep(0)
    said = caplog.get_records("call")  # `caplog.records` now holds the teardown's records
    assert [record.getMessage() for record in said if record.exc_info] == []
    assert [record.getMessage() for record in said if record.levelno >= logging.ERROR] == []


async def test_peer_disconnects_while_channel_opens(
    town: NodeFactory, server: TlsTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An overloaded manager can reach a request after the agent has timed out."""
    known, gone = web.WebSocketResponse.can_prepare, []

    def can_prepare(socket: web.WebSocketResponse, request: web.BaseRequest) -> object:
        assert request.transport is not None
        request.transport.abort()
        gone.append(request.remote)
        return known(socket, request)

    monkeypatch.setattr(web.WebSocketResponse, "can_prepare", can_prepare)
    with pytest.raises(TransportError):
        await town.transport("m2").open(address_of(server), "session", {})
    monkeypatch.undo()
    assert gone
    await town.transport("m2").call(address_of(server), "ping", {})


async def assert_serves(town: NodeFactory, transport: TlsTransport, seconds: float = 3.0) -> None:
    """Check that a legitimate node is served on a new connection."""
    await town.transport("m2").call(address_of(transport), "ping", {}, timeout=seconds)


async def plain(transport: TlsTransport, data: bytes = b"") -> asyncio.StreamWriter:
    _, writer = await asyncio.open_connection("127.0.0.1", transport.port)
    writer.write(data)
    return writer


HELLO = bytes.fromhex("16030101fc010001f80303") + bytes(200)
"""The first part of a ClientHello."""

FIRST_BYTES = {
    "nothing": b"",
    "half a hello": HELLO,
    "HTTP": b"GET / HTTP/1.1\r\nHost: x\r\n\r\n",
    "a record of 64 KiB": b"\x16\x03\x03\xff\xff" + bytes(2000),
    "noise": bytes(range(256)) * 8,
    "SSL 2": b"\x80\x2e\x01\x00\x02\x00\x15\x00\x00\x00\x10" + bytes(35),
}


@pytest.mark.usefixtures("descriptors")
async def test_two_thousand_connections_without_handshake(town: NodeFactory, server: TlsTransport) -> None:
    writers = []
    tracemalloc.start()
    try:
        for n in range(2000):
            writers.append(await plain(server, HELLO))
            if n % 400 == 399:
                await assert_serves(town, server)
        held = tracemalloc.get_traced_memory()[0]
        await assert_serves(town, server)
    finally:
        tracemalloc.stop()
        for writer in writers:
            writer.transport.abort()
    # Both ends run in this process; the client side alone takes about 20 KiB per connection.
    assert held < 150 * MIB


@pytest.mark.parametrize("kind", FIRST_BYTES)
async def test_non_tls_first_bytes(town: NodeFactory, server: TlsTransport, kind: str) -> None:
    writers = [await plain(server, FIRST_BYTES[kind]) for _ in range(20)]
    await assert_serves(town, server)
    for writer in writers[::2]:
        writer.close()
    await assert_serves(town, server)
    for writer in writers:
        writer.transport.abort()


async def as_node(
    town: NodeFactory, transport: TlsTransport
) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    context = IdentityHolder(town.identity("m3")).client_context()
    return await asyncio.open_connection("127.0.0.1", transport.port, ssl=context)


POST = b"POST /rpc/ping HTTP/1.1\r\nHost: x\r\n"
REQUESTS = {
    "noise": bytes(range(256)) * 40,
    "half a line": b"POST /rpc/pi",
    "no host": b"POST /rpc/ping HTTP/1.1\r\n\r\n",
    "endless line": b"GET /" + b"x" * 100_000,
    "endless header": POST + b"X: " + b"y" * 100_000,
    "endless headers": POST + b"".join(b"X-%d: y\r\n" % n for n in range(5000)) + b"\r\n",
    "negative length": POST + b"Content-Length: -5\r\n\r\n",
    "length of 16 EiB": POST + b"Content-Length: 18446744073709551615\r\n\r\n{}",
    "chunk of 4 GiB": POST + b"Transfer-Encoding: chunked\r\n\r\nffffffff\r\n" + bytes(5000),
    "chunk that is none": POST + b"Transfer-Encoding: chunked\r\n\r\nzz\r\n\r\n",
    "both lengths": POST + b"Content-Length: 2\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "half a body": POST + b"Content-Length: 500\r\n\r\n" + b"\x81",
    "body of lies": POST + b"Content-Length: 5\r\n\r\n\xdd\xff\xff\xff\xff",
    "a hundred requests in one": (POST + b"Content-Length: 1\r\n\r\n\x80") * 100,
    "upgrade to nothing": b"GET /channel/session HTTP/1.1\r\nHost: x\r\nUpgrade: h2c\r\nConnection: Upgrade\r\n\r\n",
    "websocket without a key": b"GET /channel/session HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\n"
    b"Connection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\r\n",
}


@pytest.mark.parametrize("kind", REQUESTS)
async def test_malformed_http_from_node(town: NodeFactory, server: TlsTransport, kind: str) -> None:
    reader, writer = await as_node(town, server)
    writer.write(REQUESTS[kind])
    await assert_serves(town, server)
    writer.transport.abort()
    with contextlib.suppress(ConnectionError, ssl.SSLError):
        async with asyncio.timeout(5):
            await reader.read()
    await assert_serves(town, server)


HANDSHAKE = (
    b"GET /channel/session HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\nSec-WebSocket-Version: 13\r\n\r\n"
)


def frame(data: bytes, head: int = 0x82, length: int | None = None) -> bytes:
    """Return a masked WebSocket frame, optionally with a false length."""
    told = len(data) if length is None else length
    if told < 126:
        size = bytes([0x80 | told])
    elif told < 65536:
        size = bytes([0xFE]) + struct.pack(">H", told)
    else:
        size = bytes([0xFF]) + struct.pack(">Q", told)
    return bytes([head]) + size + bytes(4) + data


HELLO_FRAME = frame(codec.pack([codec.HELLO, {}, 1000]))
FRAMES = {
    "no hello": frame(codec.pack([codec.DATA, {}])),
    "hello of a outsider": frame(codec.pack([codec.HELLO, {"node_id": "m9"}, 1000])),
    "hello with a huge window": frame(codec.pack([codec.HELLO, {}, 2**40])),
    "text": frame(b"hello", 0x81),
    "no UTF-8": frame(b"\xff\xfe", 0x81),
    "noise": frame(bytes(range(256))),
    "frame of 16 EiB": HELLO_FRAME + frame(b"x", length=2**63 - 1),
    "frame of 1 GiB": HELLO_FRAME + frame(bytes(10_000), length=2**30),
    "length with the sign": HELLO_FRAME + frame(b"", length=2**64 - 1),
    "not masked": HELLO_FRAME + b"\x82\x01\x80",
    "reserved bits": HELLO_FRAME + frame(b"x", 0xF2),
    "unknown opcode": HELLO_FRAME + frame(b"x", 0x83),
    "ping of 200 bytes": HELLO_FRAME + frame(bytes(200), 0x89),
    "a thousand pings": HELLO_FRAME + frame(b"", 0x89) * 1000,
    "endless fragments": HELLO_FRAME + frame(b"x", 0x02) + frame(bytes(60_000), 0x00) * 400,
    "close with nonsense": HELLO_FRAME + frame(b"\x00\x01", 0x88),
    "credit below zero": HELLO_FRAME + frame(codec.pack([codec.CREDIT, -5])),
    "credit that is true": HELLO_FRAME + frame(codec.pack([codec.CREDIT, True])),
    "accept from the wrong side": HELLO_FRAME + frame(codec.pack([codec.ACCEPT, 10])),
    "refusal of nothing": HELLO_FRAME + frame(codec.pack([codec.REJECT, {}])),
    "data without end": HELLO_FRAME + frame(codec.pack([codec.DATA, {"x": bytes(60_000)}])) * 100,
    "data that is no body": HELLO_FRAME + frame(codec.pack([codec.DATA, [1, 2]])),
    "array of 4 G": HELLO_FRAME + frame(b"\xdd\xff\xff\xff\xff"),
}


@pytest.mark.parametrize("kind", FRAMES)
async def test_malformed_channel_frames_from_node(town: NodeFactory, server: TlsTransport, kind: str) -> None:
    """Each is sent both complete and truncated."""
    tracemalloc.start()
    for data in (FRAMES[kind], FRAMES[kind][: len(FRAMES[kind]) // 2]):
        reader, writer = await as_node(town, server)
        writer.write(HANDSHAKE)
        assert b" 101 " in await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5)
        writer.write(data)
        await assert_serves(town, server)
        writer.transport.abort()
    held = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert held < 80 * MIB
    await assert_serves(town, server)


@pytest.mark.virtual_time
async def test_slow_request_bodies_do_not_block_others(town: NodeFactory, server: TlsTransport) -> None:
    pairs = [await as_node(town, server) for _ in range(50)]
    for _, writer in pairs:
        writer.write(POST + b"Content-Length: 1000\r\n\r\n")
    for _ in range(3):
        for _, writer in pairs:
            writer.write(b"\x00")
        started = virtual_now()
        await assert_serves(town, server)
        assert virtual_now() - started < 2
    for _, writer in pairs:
        writer.transport.abort()


async def test_per_node_connection_limit(town: NodeFactory, caplog: pytest.LogCaptureFixture) -> None:
    """Without it, one node could exhaust the connections of each leader in turn."""
    server = await town.server(settings=TransportSettings(max_node_connections=5))

    async def ping(peer, body):
        return {}

    def held() -> int:
        return [
            server._authenticator.node_id(connection) for connection in server._inbound_connections()
        ].count("m3")

    server.on_call("ping", ping)
    for _ in range(2):  # closed connections do not count
        pairs = [await as_node(town, server) for _ in range(8)]
        async with asyncio.timeout(5):
            for reader, _ in pairs[5:]:
                with contextlib.suppress(ConnectionError):
                    assert await reader.read() == b""
        assert held() == 5
        await assert_serves(town, server)
        for _, writer in pairs:
            writer.transport.abort()
        while held():
            await asyncio.sleep(0.01)
    said = [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]
    assert said == ["per-node connection limit reached: node=m3 limit=5"] * 2


# ------------------------------------------------------------ unauthenticated clients


@pytest.mark.parametrize(
    "said",
    [b"", POST.replace(b"ping", b"join") + b"Content-Length: 100\r\n\r\n"],
    ids=["idle", "half a call"],
)
async def test_idle_unauthenticated_clients_do_not_block_join(
    town: NodeFactory, server: TlsTransport, said: bytes
) -> None:
    """Covers clients that send nothing and clients that never finish a request."""
    context = bootstrap_context(town.authority.cert_pem)
    idle = [
        await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
        for _ in range(TransportSettings().max_anonymous)
    ]
    for _, writer in idle:
        writer.write(said)
    await asyncio.sleep(0.1)
    await bootstrap_call(address_of(server), town.authority.cert_pem, "join", {})
    for _, writer in idle:
        writer.transport.abort()


async def test_many_hosts_join_at_once_from_one_address(town: NodeFactory, server: TlsTransport) -> None:
    token = make_token(digest(town.authority.cert_pem), os.urandom)

    async def join() -> None:
        bundle = await fetch_bundle(address_of(server), token, timeout=20)
        await bootstrap_call(address_of(server), bundle, "join", {"token": token}, timeout=20)

    await asyncio.gather(*(join() for _ in range(50)))


async def test_unauthenticated_calls_are_rate_limited_with_retry_after(town: NodeFactory) -> None:
    settings = TransportSettings(anonymous_rate=Rate(burst=4, per_second=2))
    transport = await town.server(settings=settings)

    async def serve(peer, body):
        return {}

    for method in ("join", "ping"):
        transport.on_call(method, serve)
    context = bootstrap_context(town.authority.cert_pem)
    async with dialer.new_session(TransportSettings()) as session:

        async def join() -> None:
            await dialer.post(session, context, address_of(transport), "join", {}, 5.0)

        for _ in range(4):
            await join()
        with pytest.raises(
            RemoteError, match=r"without a certificate from 127\.0\.0\.1: try again in 1 s"
        ) as said:
            await join()
        assert said.value.code == "Unavailable"
        assert said.value.data["reason"] == authorization.RATE_LIMITED
        # Unauthorized calls count too, so they cannot be used to bypass the limit.
        with pytest.raises(RemoteError, match="try again"):
            await dialer.post(session, context, address_of(transport), "ping", {}, 5.0)
        frames, release = await dialer.connect(session, context, address_of(transport), "raft", settings)
        with pytest.raises(RemoteError, match="try again"):
            await dialer.send_hello(frames, {}, 1000)
        release()
        for _ in range(10):  # nodes are not counted
            await town.transport("w1", "worker").call(address_of(transport), "ping", {})
        await asyncio.sleep(said.value.data["retry_after"])
        await join()


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_1, ssl.TLSVersion.TLSv1])
@pytest.mark.filterwarnings("ignore:ssl.TLSVersion.TLSv1:DeprecationWarning")
async def test_old_tls_versions_are_rejected(
    town: NodeFactory, server: TlsTransport, version: ssl.TLSVersion
) -> None:
    context = IdentityHolder(town.identity("m2")).client_context()
    context.set_ciphers("ALL:@SECLEVEL=0")
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.maximum_version = version
    # The error depends on whether the alert or the reset is read first.
    with pytest.raises((ssl.SSLError, ConnectionError)):
        await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
    async with dialer.new_session(TransportSettings()) as session:
        with pytest.raises(aiohttp.ClientConnectionError):
            await session.post(f"https://{address_of(server)}/rpc/ping", data=codec.pack({}), ssl=context)
    await assert_serves(town, server)


async def test_disconnect_before_upgrade_logs_no_traceback(
    town: NodeFactory, server: TlsTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    opening = server._server._open_channel
    asked = asyncio.Event()

    async def late(request: web.BaseRequest, method: str) -> web.StreamResponse:
        assert request.transport is not None
        request.transport.abort()
        asked.set()
        return await opening(request, method)

    monkeypatch.setattr(server._server, "_open_channel", late)
    _, writer = await as_node(town, server)
    writer.write(HANDSHAKE)
    await asyncio.wait_for(asked.wait(), 5)
    writer.transport.abort()
    monkeypatch.undo()
    await assert_serves(town, server)


async def test_failed_tls_connection_does_not_block_revocation(
    town: NodeFactory, server: TlsTransport, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reading its certificate raises, which must not fail the revoking log entry or skip other
    connections.
    """
    (_, broken), *others = [await as_node(town, server) for _ in range(3)]
    while len(server._inbound_connections()) < 1 + len(others):
        await asyncio.sleep(0.01)
    lost = web.RequestHandler.connection_lost
    failed = []

    def revoked_meanwhile(handler: web.RequestHandler, error: BaseException | None) -> None:
        monkeypatch.undo()
        assert handler.transport in server._inbound_connections()
        with pytest.raises(ValueError, match="handshake not done"):
            handler.transport.get_extra_info("ssl_object").getpeercert()
        failed.append(error)
        town.revoked.revoke("m3")
        lost(handler, error)

    monkeypatch.setattr(web.RequestHandler, "connection_lost", revoked_meanwhile)
    os.write(
        broken.get_extra_info("socket").fileno(), b"\x17\x03\x03\x00\x20" + bytes(32)
    )  # an unencrypted record
    for reader, _ in others:
        async with asyncio.timeout(5):
            with contextlib.suppress(ConnectionError, ssl.SSLError):
                assert await reader.read() == b""
    assert failed
    town.revoked.replace((), ())
    await assert_serves(town, server)
