"""The dialling half of the wire: calls over pooled connections, and opening channels.

What belongs here: requests, their limits and their outcome. What does not: who the server must be (that is in
the TLS context, checked inside the handshake) and what to do about a failure.
"""

from __future__ import annotations

import asyncio
import base64
import io
import os
import ssl
from collections.abc import Callable
from ipaddress import ip_address
from typing import Any

import aiohttp
from yarl import URL

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.channel import parse_credit
from swarmpy.adapters.wire.errors import dial_error, parse_address
from swarmpy.adapters.wire.frames import WebSocketProtocol
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.pki import authorization
from swarmpy.ports import Body, TransportError

_CONNECTION_ERRORS = (aiohttp.ClientError, OSError, ssl.SSLError, TimeoutError, asyncio.IncompleteReadError)

_KEY_HEADER = "Sec-WebSocket-Key"
_UPGRADE_HEADERS = {
    "Connection": "Upgrade",
    "Upgrade": "websocket",
    "Sec-WebSocket-Version": "13",
    "User-Agent": "swarmpy",
}

_STREAM_THRESHOLD = 1 << 20
"""From here on aiohttp wants bodies as streams, which it sends in pieces."""


def new_session(settings: TransportSettings, *, pool: bool = True) -> aiohttp.ClientSession:
    """A client session that keeps no state of HTTP's. It pools connections per address and TLS context, or
    dials each time."""
    idle = {"keepalive_timeout": settings.idle_seconds} if pool else {"force_close": True}
    connector = aiohttp.TCPConnector(limit=0, **idle)
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        trust_env=False,
    )


def build_url(address: str, kind: str, method: str) -> URL:
    """The request's address. Raises WireError for a malformed one."""
    host, port = parse_address(address)
    if not host or port == 0:
        raise TransportError(f"{address!r} is not an address to dial: write HOST:PORT, as in 10.0.0.1:2377")
    try:
        return URL.build(scheme="https", host=host, port=port, path=f"/{kind}/{method}")
    except ValueError as error:
        raise TransportError(f"{address!r} is not an address to dial: {error}") from error


def require_rule(method: str, kind: authorization.MethodKind) -> authorization.Rule:
    """The method's row. Raises ValueError: dialling an unlisted method is a defect, not a refusal."""
    rule = authorization.find_rule(method, kind)
    if rule is None:
        raise ValueError(f"{method} is not a {kind} of pki.rpc's table")
    return rule


async def tcp_probe(host: str, port: int, timeout: float) -> bool:
    """See ports.Wire.knock."""
    try:
        address = ip_address(host)  # no name is looked up, and "" is not this machine
        async with asyncio.timeout(timeout):
            loop = asyncio.get_running_loop()
            transport, _ = await loop.create_connection(asyncio.Protocol, str(address), port)
    except (OSError, ValueError) as error:
        return isinstance(error, ConnectionRefusedError)
    transport.abort()
    return True


async def post(
    session: aiohttp.ClientSession,
    context: ssl.SSLContext,
    address: str,
    method: str,
    body: Body,
    timeout: float,
) -> dict[str, Any]:
    """One call. Raises WireError, RefusedError, ValueError (unlisted method)."""
    rule = require_rule(method, "call")
    url = build_url(address, "rpc", method)
    data = codec.pack(codec.as_dict(body))
    if len(data) > rule.max_body:
        raise codec.rpc_error(
            authorization.TOO_LARGE,
            f"the body of {method} has {len(data)} bytes, at most {rule.max_body} are allowed",
        )
    try:
        async with asyncio.timeout(timeout):
            async with session.post(
                url,
                data=data if len(data) < _STREAM_THRESHOLD else io.BytesIO(data),
                ssl=context,
                allow_redirects=False,
                headers={"Content-Type": codec.CONTENT_TYPE, "User-Agent": "swarmpy"},
                timeout=aiohttp.ClientTimeout(total=None),
            ) as response:
                reply = await _read_body(response, rule.max_reply + codec.FRAME_OVERHEAD)
    except _CONNECTION_ERRORS as error:
        raise dial_error(address, error, timeout) from error
    try:
        value = codec.unpack_body(reply)
    except codec.FrameError as error:
        raise TransportError(f"{address} does not speak swarmpy's wire: {error}") from error
    if response.status != 200:
        raise codec.error_from_body(value)
    return value


async def _read_body(response: aiohttp.ClientResponse, limit: int) -> bytes:
    parts: list[bytes] = []
    size = 0
    while part := await response.content.readany():
        size += len(part)
        if size > limit:
            raise aiohttp.ClientPayloadError("the answer is larger than allowed")
        parts.append(part)
    return b"".join(parts)


async def connect(
    session: aiohttp.ClientSession,
    context: ssl.SSLContext,
    address: str,
    method: str,
    settings: TransportSettings,
) -> tuple[WebSocketProtocol, Callable[[], None]]:
    """A websocket to a channel method, before its hello, and what lets go of it when it is over. Raises the
    errors of aiohttp and of sockets."""
    rule, url = require_rule(method, "channel"), build_url(address, "channel", method)
    key = base64.b64encode(os.urandom(16)).decode()  # the server wants one; it is TLS that says who answers
    response = await session.get(
        url,
        ssl=context,
        allow_redirects=False,
        headers=_UPGRADE_HEADERS | {_KEY_HEADER: key},
        timeout=aiohttp.ClientTimeout(total=None),
    )
    connection = response.connection
    if response.status != 101 or connection is None or connection.transport is None:
        response.close()
        raise aiohttp.ServerDisconnectedError
    frames = WebSocketProtocol(
        connection.transport, rule.max_reply + codec.FRAME_OVERHEAD, settings.heartbeat, client=True
    )
    assert connection.protocol is not None  # it has a transport
    connection.protocol.set_parser(frames, None)  # a refusal may have come with the answer
    return frames, response.close


async def send_hello(frames: WebSocketProtocol, hello: Body, window: int) -> int:
    """Say hello and wait to be accepted; returns how much we may send.

    Raises RefusedError, FrameError, or ServerDisconnectedError.
    """
    frames.send(codec.pack([codec.HELLO, codec.as_dict(hello), window]))
    message = await frames.next_message()
    if message is None:
        raise aiohttp.ServerDisconnectedError
    kind, rest = codec.unpack_frame(message)
    if kind == codec.ACCEPT and len(rest) == 1:
        return parse_credit(rest[0])
    if kind == codec.REJECT and len(rest) == 1:
        raise codec.error_from_body(codec.as_body(rest[0]))
    raise codec.FrameError("neither accepted nor refused")
