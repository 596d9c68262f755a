"""The front door: each connection carries one request, which is ours or the Engine's.

The head of the request decides. Ours goes to the aiohttp application; anything else becomes a plain tunnel of
bytes to the Engine's socket, so streams, uploads, upgrades (attach, exec, build sessions) and half-closed
connections behave as if the Engine itself had answered. Heads are changed in one way: `Connection: close` is
asked for, so that a kept-alive connection can never carry a later request past the decision.
What does not belong here: any knowledge of endpoints beyond their first words.
"""

from __future__ import annotations

import asyncio
import json
import re
from collections.abc import Callable
from typing import cast

MAX_HEAD_BYTES = 1024 * 1024
"""Bytes, as many as the Engine takes: `docker build` sends the credentials for all registries in it."""
HEAD_TIMEOUT = 60.0
LINGER_TIMEOUT = 2.0
"""How long a client that was answered may go on sending before the connection is cut."""
ENGINE_IDLE_TIMEOUT = 10.0
"""How long the Engine may say nothing to a request before it is asked whether it lives."""
PING_TIMEOUT = 5.0
"""How long it may take to answer that; it is on this machine."""

CLUSTER_PREFIXES = frozenset(
    {"swarm", "nodes", "services", "tasks", "secrets", "configs", "events", "info", "_ping", "swarmpy"}
)
_REQUEST_LINE = re.compile(rb"([A-Z]+) (?:https?://[^/ ]*)?(/[^ ]*) HTTP/1\.[01]\Z")
_VERSION = re.compile(r"/v[0-9]+(?:\.[0-9]+)*(?=/)")
_CONNECTION = re.compile(rb"(?mi)^connection:[ \t]*+([^\r\n]*)\r\n")
_UPGRADE = re.compile(rb"(?mi)^upgrade:")


def is_cluster_request(method: str, path: str) -> bool:
    """Whether the request is for the cluster (or needs a look first) rather than for the Engine."""
    bare_path = _VERSION.sub("", path.split("?", 1)[0], count=1)
    first = bare_path.lstrip("/").split("/", 1)[0]
    return (
        first in CLUSTER_PREFIXES
        or _is_network_request(method, bare_path)
        or _is_container_request(method, bare_path)
    )


def _is_network_request(method: str, bare_path: str) -> bool:
    """Whether it asks for networks, changes them, or connects to one."""
    segments = bare_path.strip("/").split("/")
    if segments[0] != "networks":
        return False
    if method == "POST":
        return segments[1:] in (["create"], ["prune"]) or (
            len(segments) == 3 and segments[2] in {"connect", "disconnect"}
        )
    return len(segments) <= 2 and method in {"GET", "HEAD", "DELETE"}


def _is_container_request(method: str, bare_path: str) -> bool:
    """Whether it may name networks of the cluster: a container is made, or some are shown."""
    segments = bare_path.strip("/").split("/")
    if segments[0] != "containers":
        return False
    if method == "POST":
        return segments[1:] == ["create"]
    return method == "GET" and len(segments) in {2, 3} and segments[-1] == "json"


def with_connection_close(head: bytes) -> bytes:
    """The request's head (up to and including the empty line) asking to close after the answer."""
    match = _CONNECTION.search(head)
    if _UPGRADE.search(head):
        if match is None:
            return head
        return head[: match.end(1)] + b", close" + head[match.end(1) :]
    return _CONNECTION.sub(b"", head)[:-2] + b"Connection: close\r\n\r\n"


class ConnectionRouter:
    """Makes the protocol of each accepted connection, and knows which are open."""

    def __init__(self, engine_path: str, application: Callable[[], asyncio.Protocol]) -> None:
        self.engine_path = engine_path
        self.application = application
        self.transports: set[asyncio.Transport] = set()
        self.connecting: set[asyncio.Task[None]] = set()

    def __call__(self) -> asyncio.Protocol:
        """A protocol for a new connection."""
        return _HeadReader(self)

    async def is_engine_alive(self) -> bool:
        """Whether the Engine answers a ping; a slow answer to anything else is the Engine's right."""
        writer: asyncio.StreamWriter | None = None
        try:
            async with asyncio.timeout(PING_TIMEOUT):
                reader, writer = await asyncio.open_unix_connection(self.engine_path)
                writer.write(b"GET /_ping HTTP/1.1\r\nHost: docker\r\nConnection: close\r\n\r\n")
                return bool(await reader.read(1))
        except (OSError, TimeoutError):
            return False
        finally:
            if writer is not None:
                writer.close()

    async def close(self) -> None:
        """Cut every tunnel."""
        for task in list(self.connecting):
            task.cancel()
        await asyncio.gather(*self.connecting, return_exceptions=True)
        for transport in list(self.transports):
            transport.abort()


class _HeadReader(asyncio.Protocol):
    """Reads a request's head and decides."""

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
            return  # a refused client that still sends
        scan_from = max(0, len(self._buffer) - 3)  # there it does not end: a head may come byte by byte
        self._buffer += data
        end = self._buffer.find(b"\r\n\r\n", scan_from, MAX_HEAD_BYTES) + 4
        if end >= 4:
            self._route(bytes(self._buffer[:end]), bytes(self._buffer[end:]))
        elif len(self._buffer) >= MAX_HEAD_BYTES:
            self.reject(431, f"the request's head is larger than {MAX_HEAD_BYTES} bytes")

    def _route(self, head: bytes, rest: bytes) -> None:
        self._routed = True
        self._stop_timer()
        head = head.lstrip(b"\r\n")
        match = _REQUEST_LINE.match(head.split(b"\r\n", 1)[0])
        if match is None:
            self.reject(400, "this is not a request of HTTP/1.0 or HTTP/1.1")
            return
        head = match[1] + b" " + head[match.start(2) :]  # clients of proxies send the whole URL
        if is_cluster_request(match[1].decode("ascii"), match[2].decode("latin-1")):
            self._to_application(with_connection_close(head) + rest)
        else:
            assert self._transport is not None
            self._transport.pause_reading()
            upgrade = _UPGRADE.search(head) is not None
            task = asyncio.get_running_loop().create_task(
                self._to_engine(with_connection_close(head) + rest, upgrade)
            )
            self._router.connecting.add(task)
            task.add_done_callback(self._router.connecting.discard)

    def _to_application(self, data: bytes) -> None:
        transport = self._transport
        assert transport is not None
        self._router.transports.discard(transport)  # from here on the application looks after it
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
            self.reject(503, f"the Docker Engine of this node does not answer ({error}): is it running?")
            return
        if client.is_closing():
            upstream.abort()
            return
        client_end = _TunnelEnd(self._router, upstream, close_on_eof=False)
        client_end.other, engine_end.other = engine_end, client_end
        client.set_protocol(client_end)
        client_end.connection_made(client)
        upstream.write(data)
        client.resume_reading()
        await self._watch_engine(engine_end, upstream)

    async def _watch_engine(self, engine_end: _TunnelEnd, upstream: asyncio.Transport) -> None:
        """An Engine that takes connections and answers nothing would keep its clients for ever."""
        while not engine_end.received and not upstream.is_closing():
            await asyncio.sleep(ENGINE_IDLE_TIMEOUT)
            if engine_end.received or upstream.is_closing() or await self._router.is_engine_alive():
                continue
            if not engine_end.received and not upstream.is_closing():
                self.reject(504, "the Docker Engine of this node takes requests but does not answer them: "
                                 "it hangs; restart it if it stays so")  # fmt: skip
                upstream.abort()

    def reject(self, status: int, message: str) -> None:
        """Answer without the application, then let the client finish sending for a moment."""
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
    """One end of a tunnel: what arrives here goes to the peer, at the pace at which the peer takes it."""

    def __init__(self, router: ConnectionRouter, peer: asyncio.Transport, *, close_on_eof: bool) -> None:
        self._router = router
        self._peer = peer
        self._close_on_eof = close_on_eof
        self._transport: asyncio.Transport | None = None
        self.received = False
        """Whether anything arrived here, if only the end."""
        self.eof = False
        """Whether nothing will arrive here any more."""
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
            self._peer.close()  # flushes what is still to be written
            return False
        if not self._peer.is_closing() and self._peer.can_write_eof():
            self._peer.write_eof()
        if self._close_on_eof:  # but not at once: who still uploads would fail before it reads why
            asyncio.get_running_loop().call_later(LINGER_TIMEOUT, self._peer.close)
        return True  # the other direction goes on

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
