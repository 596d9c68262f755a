"""The RPC client: calls over pooled connections, and opening channels.

The TLS context verifies the server's identity during the handshake.
"""

import asyncio
import errno
import io
import socket
import ssl
from collections.abc import Callable
from contextlib import suppress
from ipaddress import ip_address
from typing import Any

import aiohttp
from yarl import URL

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.channel import parse_credit
from swarmpy.adapters.wire.errors import dial_error, parse_address
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.websocket import WebSocketProtocol
from swarmpy.pki import authorization
from swarmpy.ports import Body, TransportError

_CONNECTION_ERRORS = (aiohttp.ClientError, OSError, ssl.SSLError, TimeoutError, asyncio.IncompleteReadError)

_STREAM_THRESHOLD = 1 << 20
"""Body size, in bytes, from which aiohttp expects a stream that it can send in chunks."""


class _ClientWebSocket(aiohttp.ClientWebSocketResponse):
    @property
    def response(self) -> aiohttp.ClientResponse:
        return self._response


async def _require_upgrade(
    request: aiohttp.ClientRequest, send: aiohttp.ClientHandlerType
) -> aiohttp.ClientResponse:
    """Fail a WebSocket request unless its connection was upgraded. `ws_connect` would follow a redirect."""
    response = await send(request)
    is_open = response.connection is not None and response.connection.transport is not None
    if "Upgrade" in request.headers and not (response.status == 101 and is_open):
        response.close()
        raise aiohttp.ServerDisconnectedError
    return response


def new_session(settings: TransportSettings, *, pool: bool = True) -> aiohttp.ClientSession:
    """Return a client session without cookies or proxy settings.

    With `pool`, connections are pooled per address and TLS context. Otherwise each request opens its own.
    """
    idle = {"keepalive_timeout": settings.idle_seconds} if pool else {"force_close": True}
    connector = aiohttp.TCPConnector(limit=0, **idle)
    return aiohttp.ClientSession(
        connector=connector,
        cookie_jar=aiohttp.DummyCookieJar(),
        auto_decompress=False,
        trust_env=False,
        middlewares=(_require_upgrade,),
        ws_response_class=_ClientWebSocket,
    )


def build_url(address: str, kind: str, method: str) -> URL:
    """Return the request URL. Raise `TransportError` for a malformed address."""
    host, port = parse_address(address)
    if not host or port == 0:
        raise TransportError(
            f"cannot connect to invalid address {address!r}: use HOST:PORT, such as 10.0.0.1:2377"
        )
    try:
        return URL.build(scheme="https", host=host, port=port, path=f"/{kind}/{method}")
    except ValueError as error:
        raise TransportError(f"cannot connect to invalid address {address!r}: {error}") from error


def require_rule(method: str, kind: authorization.MethodKind) -> authorization.Rule:
    """Return the method's authorization rule. Raise `ValueError` for an unlisted method, which is a bug."""
    rule = authorization.find_rule(method, kind)
    if rule is None:
        raise ValueError(f"{method} is not listed as a {kind} in the RPC authorization table")
    return rule


async def tcp_probe(host: str, port: int, timeout: float) -> bool:
    """Return whether `host` accepts or refuses a TCP connection within `timeout`."""
    try:
        address = ip_address(host)  # no DNS lookup, and "" must not mean localhost
        with socket.socket(socket.AF_INET6 if address.version == 6 else socket.AF_INET) as sock:
            sock.setblocking(False)
            result = sock.connect_ex((str(address), port))
            if result == errno.EINPROGRESS:
                await _wait_writable(sock, timeout)
                result = sock.connect_ex((str(address), port))  # the kernel knows, however late the loop is
    except OSError, ValueError:
        return False
    return result in (0, errno.EISCONN, errno.ECONNREFUSED, errno.ECONNRESET)


async def _wait_writable(sock: socket.socket, timeout: float) -> None:
    loop = asyncio.get_running_loop()
    writable = asyncio.Event()
    loop.add_writer(sock.fileno(), writable.set)
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await writable.wait()
    finally:
        loop.remove_writer(sock.fileno())


async def extend_if_host_answers(deadline: asyncio.Timeout, address: str, timeout: float, extra: int) -> None:
    """Halfway through `timeout`, probe the host. If it answers, add `extra` seconds to the deadline."""
    if extra:
        await asyncio.sleep(timeout / 2)
        if await tcp_probe(*parse_address(address), timeout / 2) and not deadline.expired():
            deadline.reschedule(asyncio.get_running_loop().time() + extra)


async def post(
    session: aiohttp.ClientSession,
    context: ssl.SSLContext,
    address: str,
    method: str,
    body: Body,
    timeout: float,
) -> dict[str, Any]:
    """Make one call. Raise `TransportError`, `RemoteError`, or `ValueError` for an unlisted method."""
    rule = require_rule(method, "call")
    url = build_url(address, "rpc", method)
    data = codec.pack(codec.as_dict(body))
    if len(data) > rule.max_body:
        raise codec.rpc_error(
            authorization.TOO_LARGE,
            f"the body of {method} is {len(data)} bytes; at most {rule.max_body} are allowed",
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
        raise TransportError(f"{address} does not speak the swarmpy RPC protocol: {error}") from error
    if response.status != 200:
        raise codec.error_from_body(value)
    return value


async def _read_body(response: aiohttp.ClientResponse, limit: int) -> bytes:
    parts: list[bytes] = []
    size = 0
    while part := await response.content.readany():
        size += len(part)
        if size > limit:
            raise aiohttp.ClientPayloadError("the response exceeds the size limit")
        parts.append(part)
    return b"".join(parts)


async def connect(
    session: aiohttp.ClientSession,
    context: ssl.SSLContext,
    address: str,
    method: str,
    settings: TransportSettings,
) -> tuple[WebSocketProtocol, Callable[[], None]]:
    """Open a WebSocket to a channel method, and return it with a function that releases it.

    The hello is not sent yet. aiohttp and socket errors propagate.
    """
    rule = require_rule(method, "channel")
    websocket = await session.ws_connect(
        build_url(address, "channel", method),
        ssl=context,
        headers={"User-Agent": "swarmpy"},
        autoping=False,
        autoclose=False,
        max_msg_size=rule.max_reply + codec.FRAME_OVERHEAD + 1,
    )
    assert isinstance(websocket, _ClientWebSocket)
    assert websocket.response.connection is not None
    transport = websocket.response.connection.transport
    assert transport is not None
    frames = WebSocketProtocol(websocket, transport, settings.heartbeat, rule.max_pings)
    frames.max_acknowledged_pings = rule.slow_server
    return frames, websocket.response.close


async def send_hello(frames: WebSocketProtocol, hello: Body, window: int) -> int:
    """Send the hello, wait for acceptance and return the initial send credit.

    Raise `RemoteError`, `FrameError` or `ServerDisconnectedError`.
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
    raise codec.FrameError("expected an ACCEPT or REJECT frame")
