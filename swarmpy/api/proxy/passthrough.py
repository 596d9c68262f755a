"""Connection router: sends each request to the API application or tunnels it to the Engine.

Routing is based on the request head. The tunnel copies raw bytes, so streams, uploads, upgrades (attach,
exec, build sessions) and half-closed connections behave as they do on the Engine's own socket. `Connection:
close` is added to every request, so that keep-alive cannot carry a second request past the router.
"""

import asyncio
import json
import re
from collections.abc import Awaitable, Callable
from typing import cast

MAX_HEAD_BYTES = 1024 * 1024
"""Same limit as the Engine's. `docker build` sends the credentials for all registries in a header."""
HEAD_TIMEOUT = 60.0
LINGER_TIMEOUT = 2.0
"""Seconds that a client may keep sending after the response, before the connection is closed."""
ENGINE_IDLE_TIMEOUT = 10.0
"""Seconds without a response after which the Engine is pinged."""
PING_TIMEOUT = 5.0
"""Ping timeout in seconds. It is short because the Engine is local."""

CLUSTER_PREFIXES = frozenset(
    {"swarm", "nodes", "services", "tasks", "secrets", "configs", "events", "info", "_ping", "swarmpy"}
)
_REQUEST_LINE = re.compile(rb"([A-Z]+) (?:https?://[^/ ]*)?(/[^ ]*) HTTP/1\.[01]\Z")
_VERSION = re.compile(r"/v[0-9]+(?:\.[0-9]+)*(?=/)")
_CONNECTION = re.compile(rb"(?mi)^connection:[ \t]*+([^\r\n]*)\r\n")
_UPGRADE = re.compile(rb"(?mi)^upgrade:")


def is_cluster_request(method: str, path: str) -> bool:
    """Return whether the API application must handle or inspect the request, instead of tunnelling it."""
    bare_path = _VERSION.sub("", path.split("?", 1)[0], count=1)
    first = bare_path.lstrip("/").split("/", 1)[0]
    return (
        first in CLUSTER_PREFIXES
        or (method == "GET" and first == "distribution")
        or bare_path == "/metrics"
        or _is_network_request(method, bare_path)
        or _is_container_request(method, bare_path)
        or _removes_volumes(method, bare_path)
    )


def _is_network_request(method: str, bare_path: str) -> bool:
    """Return whether the request lists, inspects, changes or connects to networks."""
    segments = bare_path.strip("/").split("/")
    if segments[0] != "networks":
        return False
    if method == "POST":
        return segments[1:] in (["create"], ["prune"]) or (
            len(segments) == 3 and segments[2] in {"connect", "disconnect"}
        )
    return len(segments) <= 2 and method in {"GET", "HEAD", "DELETE"}


def _is_container_request(method: str, bare_path: str) -> bool:
    """Return whether the request creates, lists or inspects containers, which may involve cluster
    networks.
    """
    segments = bare_path.strip("/").split("/")
    if segments[0] != "containers":
        return False
    if method == "POST":
        return segments[1:] == ["create"]
    return method == "GET" and len(segments) in {2, 3} and segments[-1] == "json"


def _removes_volumes(method: str, bare_path: str) -> bool:
    """Return whether the request may delete a volume that holds a service's data."""
    segments = bare_path.strip("/").split("/")
    if segments[0] != "volumes" or len(segments) != 2:
        return False
    return method == "DELETE" or (method, segments[1]) == ("POST", "prune")


def with_connection_close(head: bytes) -> bytes:
    """Add `Connection: close` to a request head, which includes the terminating empty line."""
    match = _CONNECTION.search(head)
    if _UPGRADE.search(head):
        if match is None:
            return head
        return head[: match.end(1)] + b", close" + head[match.end(1) :]
    return _CONNECTION.sub(b"", head)[:-2] + b"Connection: close\r\n\r\n"


class ConnectionRouter:
    """Protocol factory for accepted connections. Tracks the open ones.

    `claims` is given the path of each request for the Engine, and may claim it for the application.
    """

    def __init__(
        self,
        engine_path: str,
        application: Callable[[], asyncio.Protocol],
        claims: Callable[[str], Awaitable[bool]] | None = None,
    ) -> None:
        self.claims = claims
        self.engine_path = engine_path
        self.application = application
        self.transports: set[asyncio.Transport] = set()
        self.connecting: set[asyncio.Task[None]] = set()

    def __call__(self) -> asyncio.Protocol:
        """Return the protocol for a new connection."""
        return _HeadReader(self)

    async def is_engine_alive(self) -> bool:
        """Return whether the Engine responds to a ping. Other requests may legitimately be slow."""
        writer: asyncio.StreamWriter | None = None
        try:
            async with asyncio.timeout(PING_TIMEOUT):
                reader, writer = await asyncio.open_unix_connection(self.engine_path)
                writer.write(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n")
                return bool(await reader.read(1))
        except OSError, TimeoutError:
            return False
        finally:
            if writer is not None:
                writer.close()

    async def close(self) -> None:
        """Abort all tunnels."""
        for task in list(self.connecting):
            task.cancel()
        await asyncio.gather(*self.connecting, return_exceptions=True)
        for transport in list(self.transports):
            transport.abort()


class _HeadReader(asyncio.Protocol):
    """Reads the request head and routes the connection."""

    def __init__(self, router: ConnectionRouter) -> None:
        self._router = router
        self._buffer = bytearray()
        self._transport: asyncio.Transport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._routed = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._router.transports.add(self._transport)
        self._timer = asyncio.get_running_loop().call_later(HEAD_TIMEOUT, self._transport.abort)

    def connection_lost(self, exc: Exception | None) -> None:
        self._stop_timer()
        if self._transport is not None:
            self._router.transports.discard(self._transport)

    def data_received(self, data: bytes) -> None:
        if self._routed:
            return  # discard further data from a rejected client
        scan_from = max(0, len(self._buffer) - 3)  # do not rescan: the head may arrive byte by byte
        self._buffer += data
        end = self._buffer.find(b"\r\n\r\n", scan_from, MAX_HEAD_BYTES) + 4
        if end >= 4:
            self._route(bytes(self._buffer[:end]), bytes(self._buffer[end:]))
        elif len(self._buffer) >= MAX_HEAD_BYTES:
            self.reject(431, f"request headers exceed {MAX_HEAD_BYTES} bytes")

    def _route(self, head: bytes, rest: bytes) -> None:
        self._routed = True
        self._stop_timer()
        head = head.lstrip(b"\r\n")
        match = _REQUEST_LINE.match(head.split(b"\r\n", 1)[0])
        if match is None:
            self.reject(400, "malformed request: expected HTTP/1.0 or HTTP/1.1")
            return
        head = match[1] + b" " + head[match.start(2) :]  # proxy clients send an absolute URL
        if is_cluster_request(match[1].decode("ascii"), match[2].decode("latin-1")):
            self._to_application(with_connection_close(head) + rest)
        else:
            assert self._transport is not None
            self._transport.pause_reading()
            upgrade = _UPGRADE.search(head) is not None
            task = asyncio.get_running_loop().create_task(
                self._dispatch(match[2].decode("latin-1"), with_connection_close(head) + rest, upgrade)
            )
            self._router.connecting.add(task)
            task.add_done_callback(self._router.connecting.discard)

    async def _dispatch(self, path: str, data: bytes, upgrade: bool) -> None:
        assert self._transport is not None
        if self._router.claims is None or not await self._router.claims(path):
            await self._to_engine(data, upgrade)
        elif not self._transport.is_closing():
            self._transport.resume_reading()
            self._to_application(data)

    def _to_application(self, data: bytes) -> None:
        transport = self._transport
        assert transport is not None
        self._router.transports.discard(transport)  # the application owns it from here on
        handler = self._router.application()
        transport.set_protocol(handler)
        handler.connection_made(transport)
        handler.data_received(data)

    async def _to_engine(self, data: bytes, upgrade: bool) -> None:
        client = self._transport
        assert client is not None
        loop = asyncio.get_running_loop()
        engine_end = _TunnelEnd(self._router, client, close_on_eof=not upgrade)
        try:
            upstream, _ = await loop.create_unix_connection(lambda: engine_end, self._router.engine_path)
        except OSError as error:
            client.resume_reading()
            self.reject(
                503, f"the Docker Engine on this node is not responding ({error}): check that it is running"
            )
            return
        if client.is_closing():
            upstream.abort()
            return
        client_end = _TunnelEnd(self._router, upstream, close_on_eof=False)
        client_end.other = engine_end
        engine_end.other = client_end
        client.set_protocol(client_end)
        client_end.connection_made(client)
        upstream.write(data)
        client.resume_reading()
        await self._watch_engine(engine_end, upstream)

    async def _watch_engine(self, engine_end: _TunnelEnd, upstream: asyncio.Transport) -> None:
        """Return 504 if the Engine accepts the connection but responds to neither the request nor a ping."""
        while not engine_end.received and not upstream.is_closing():
            await asyncio.sleep(ENGINE_IDLE_TIMEOUT)
            if engine_end.received or upstream.is_closing() or await self._router.is_engine_alive():
                continue
            if not engine_end.received and not upstream.is_closing():
                self.reject(
                    504,
                    "the Docker Engine on this node accepts connections but does not respond: "
                    "restart it if this persists",
                )
                upstream.abort()

    def reject(self, status: int, message: str) -> None:
        """Send an error response directly, then close the connection after LINGER_TIMEOUT."""
        transport = self._transport
        assert transport is not None
        self._routed = True
        self._stop_timer()
        body = json.dumps({"message": message}).encode() + b"\n"
        head = (
            f"HTTP/1.1 {status} Refused\r\nContent-Type: application/json\r\n"
            f"Content-Length: {len(body)}\r\nConnection: close\r\n\r\n"
        )
        transport.write(head.encode() + body)
        self._timer = asyncio.get_running_loop().call_later(LINGER_TIMEOUT, transport.close)

    def _stop_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


class _TunnelEnd(asyncio.Protocol):
    """One end of a tunnel. Copies received data to the peer, with backpressure."""

    def __init__(self, router: ConnectionRouter, peer: asyncio.Transport, *, close_on_eof: bool) -> None:
        self._router = router
        self._peer = peer
        self._close_on_eof = close_on_eof
        self._transport: asyncio.Transport | None = None
        self.received = False
        """Whether any data or EOF has been received."""
        self.eof = False
        """Whether EOF has been received."""
        self.other: _TunnelEnd | None = None

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        self._router.transports.add(self._transport)

    def data_received(self, data: bytes) -> None:
        self.received = True
        if not self._peer.is_closing():
            self._peer.write(data)

    def eof_received(self) -> bool:
        self.received = self.eof = True
        if self.other is not None and self.other.eof:
            self._peer.close()  # flushes buffered data
            return False
        if not self._peer.is_closing() and self._peer.can_write_eof():
            self._peer.write_eof()
        if self._close_on_eof:  # linger, or an uploading client fails before it reads the response
            asyncio.get_running_loop().call_later(LINGER_TIMEOUT, self._peer.close)
        return True  # keep the other direction open

    def connection_lost(self, exc: Exception | None) -> None:
        if self._transport is not None:
            self._router.transports.discard(self._transport)
        self._peer.close()

    def pause_writing(self) -> None:
        if not self._peer.is_closing():
            self._peer.pause_reading()

    def resume_writing(self) -> None:
        if not self._peer.is_closing():
            self._peer.resume_reading()
