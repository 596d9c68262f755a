"""`TlsTransport`: `RpcTransport` over mutual TLS, combining the listener, the server and the client."""

import asyncio
import logging
import ssl
from collections.abc import Callable
from operator import countOf
from typing import Protocol

import aiohttp
from aiohttp import web

from swarmpy.adapters.wire import codec, dialer
from swarmpy.adapters.wire.authentication import Authenticator, peer_certificate
from swarmpy.adapters.wire.channel import WebSocketChannel
from swarmpy.adapters.wire.errors import HttpServerLogger, dial_error
from swarmpy.adapters.wire.listener import TlsListener
from swarmpy.adapters.wire.server import RpcServer
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.websocket import WebSocketProtocol
from swarmpy.pki import authorization
from swarmpy.pki.certs import NodeCertificate
from swarmpy.pki.errors import CertificateError
from swarmpy.ports import (
    Body,
    CallHandler,
    Channel,
    ChannelHandler,
    Clock,
    RemoteError,
    TransportError,
)
from swarmpy.streams.lateness import slowdown

log = logging.getLogger(__name__)

_DRAIN_POLL_INTERVAL = 0.1


class TlsIdentity(Protocol):
    """The part of the node's identity that the transport needs; see `pki.identity.IdentityHolder`."""

    @property
    def cluster_id(self) -> str:
        """The cluster whose certificates are accepted."""

    @property
    def certificate(self) -> NodeCertificate:
        """The node's current certificate."""

    def trusts(self, der: bytes) -> bool:
        """Return whether a currently trusted root signed this certificate of a peer."""

    def server_context(self) -> ssl.SSLContext:
        """Return the context for inbound connections; the same object until the certificate is renewed."""

    def client_context(self) -> ssl.SSLContext:
        """Return the context for outbound connections; the same object until the certificate is renewed."""


class TlsTransport:
    """`RpcTransport` with aiohttp over TLS 1.3. Outbound calls and channels work without `start`."""

    def __init__(
        self,
        identity: TlsIdentity,
        clock: Clock,
        revoked: authorization.RevocationList | None = None,
        settings: TransportSettings | None = None,
    ) -> None:
        self._identity = identity
        self._clock = clock
        self._revoked = revoked if revoked is not None else authorization.RevocationList()
        self._settings = settings or TransportSettings()
        self._channels: set[WebSocketChannel] = set()
        self._authenticator = Authenticator(
            identity.cluster_id, clock, self._revoked, self._settings, identity.trusts
        )
        self._server = RpcServer(self._authenticator, self._settings, self._channels)
        self._anonymous: dict[asyncio.Transport, None] = {}  # oldest first
        self._node_connections: dict[asyncio.Transport, str] = {}
        """The node ID of each authenticated inbound connection."""
        self._http: web.Server | None = None
        self._listener: TlsListener | None = None
        self._sessions: dict[bool, aiohttp.ClientSession] = {}
        """Client sessions: a new connection per request (True), or pooled connections (False)."""
        self._sweeper: asyncio.Task[None] | None = None
        self._stopped = False
        self._unsubscribe = self._revoked.subscribe(self._disconnect_revoked)

    def on_call(self, method: str, handler: CallHandler) -> None:
        """Register a call handler. Raise `ValueError` if the method has no authorization rule."""
        self._server.call_handlers[dialer.require_rule(method, "call").method] = handler

    def on_channel(self, method: str, handler: ChannelHandler) -> None:
        """Register a channel handler. Raise `ValueError` if the method has no authorization rule."""
        self._server.channel_handlers[dialer.require_rule(method, "channel").method] = handler

    @property
    def port(self) -> int:
        """The listening port. Raises `TransportError` before `start`."""
        if self._listener is None:
            raise TransportError("this node is not listening")
        return self._listener.port

    async def start(self, listen: str) -> None:
        """Listen on HOST:PORT. Raise `TransportError` if the port is in use or the address is unavailable."""
        if self._listener is not None:
            raise TransportError("this node is already listening")
        http = web.Server(
            self._server.handle,
            access_log=None,
            auto_decompress=False,
            keepalive_timeout=4 * self._settings.idle_seconds,
            lingering_time=2.0,
            logger=HttpServerLogger(log),
        )
        listener = TlsListener(self._identity.server_context, http, self._admit, self._settings)
        await listener.start(listen)
        self._http = http
        self._listener = listener
        self._sweeper = asyncio.create_task(self._close_expired_loop())

    async def stop(self) -> None:
        """Stop listening and close all channels and connections. Idempotent."""
        if self._stopped:
            return
        self._stopped = True
        self._unsubscribe()
        if self._sweeper is not None:
            self._sweeper.cancel()
            await asyncio.wait([self._sweeper])
        if self._listener is not None:
            await self._listener.stop()
        await self._server.stop()
        closing = [channel.close() for channel in tuple(self._channels)]
        await asyncio.gather(*closing)
        if self._http is not None:
            # Idle connections first, or the shutdown would wait for their next request.
            self._http.pre_shutdown()
            await self._http.shutdown(self._settings.close_seconds)
        for session in self._sessions.values():
            await session.close()

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call a method on the manager at HOST:PORT. Raise `TransportError` or `RemoteError`."""
        context = self._identity.client_context()
        session = self._get_session(fresh=dialer.require_rule(method, "call").new_connection)
        return await dialer.post(session, context, address, method, body, timeout * slowdown())

    async def open(self, address: str, method: str, hello: Body, *, timeout: float = 5.0) -> Channel:
        """Open a channel to the manager at HOST:PORT. Raise `TransportError` or `RemoteError`.

        It always uses a new connection. A channel is often opened because another just broke, and pooled
        connections may then be dead too, for example after this host lost its address.
        """
        session = self._get_session(fresh=True)
        rule = dialer.require_rule(method, "channel")
        context = self._identity.client_context()
        timeout *= slowdown()
        frames: WebSocketProtocol | None = None
        release: Callable[[], None]
        try:
            async with asyncio.timeout(timeout) as deadline:
                probe = asyncio.create_task(
                    dialer.extend_if_host_answers(deadline, address, timeout, rule.slow_server)
                )
                try:
                    frames, release = await dialer.connect(session, context, address, method, self._settings)
                    peer, not_after = self._authenticator.authenticate(frames.transport)
                    credit = await dialer.send_hello(frames, hello, self._settings.window)
                finally:
                    probe.cancel()
                self._authenticator.authenticate(frames.transport)  # trust may have changed meanwhile
        except BaseException as error:
            if frames is not None:
                frames.transport.abort()
                release()
            if isinstance(error, RemoteError | TransportError):
                raise
            if isinstance(error, codec.FrameError):
                raise TransportError(f"{address} does not speak the swarmpy RPC protocol: {error}") from error
            if isinstance(error, aiohttp.ClientError | OSError | TimeoutError | RuntimeError):
                raise dial_error(address, error, timeout) from error
            raise
        channel = WebSocketChannel(
            frames, peer, rule.max_body + codec.FRAME_OVERHEAD, self._settings, not_after, method
        )
        self._channels.add(channel)

        def on_close(closed: WebSocketChannel) -> None:
            self._channels.discard(closed)
            release()

        channel.start(credit, on_close)
        return channel

    async def tcp_probe(self, host: str, port: int, *, timeout: float) -> bool:
        """Return whether the host at this IP address accepts or refuses a connection within `timeout`."""
        return await dialer.tcp_probe(host, port, timeout)

    def disconnect(self, node_id: str) -> None:
        """Abort all channels with a node and all connections from it. The node may reconnect."""
        for channel in tuple(self._channels):
            if channel.peer.node_id == node_id:
                channel.abort(f"node {node_id} was disconnected")
        for transport in self._inbound_connections():
            if self._authenticator.node_id(transport) == node_id:
                transport.abort()

    async def close_untrusted(self) -> None:
        """Close every connection whose peer's root CA is no longer trusted, and return when none is left."""
        clock = asyncio.get_running_loop().time
        started = clock()
        while True:
            channels = {channel.transport: channel for channel in self._channels}
            inbound = set(self._inbound_connections())
            stale = [
                transport
                for transport in {*channels, *inbound}
                if not transport.is_closing() and not self._authenticator.is_trusted(transport)
            ]
            if not stale:
                return
            for transport in stale:
                channel = channels.get(transport)
                if clock() - started < self._drain_time(transport, channel, inbound=transport in inbound):
                    continue
                if channel is not None:
                    channel.abort("the connection was closed because the root CA was rotated")
                else:
                    transport.abort()
            await asyncio.sleep(_DRAIN_POLL_INTERVAL)

    def _drain_time(
        self, transport: asyncio.Transport, channel: WebSocketChannel | None, *, inbound: bool
    ) -> float:
        """Return how long an untrusted connection stays open, in seconds.

        Sessions and Raft channels reopen by themselves. Two managers have a Raft channel in each direction,
        and both close the same one first, so that they stay connected and no election starts.
        """
        if channel is None:
            return self._settings.drain_seconds if transport in self._server.busy_connections else 0.0
        if channel.method == "raft":
            first = (channel.peer.node_id < self._identity.certificate.node_id) == inbound
            return 0.0 if first else self._settings.reconnect_seconds
        return 0.0 if channel.method == "session" else self._settings.drain_seconds

    def _get_session(self, *, fresh: bool) -> aiohttp.ClientSession:
        if self._stopped:
            raise TransportError("this node's RPC transport is stopped")
        try:
            # The peer would only reset the connection, so check locally to report the reason.
            self._identity.certificate.check_time(self._clock.now())
        except CertificateError as error:
            raise TransportError(f"this node cannot connect to other nodes: {error}") from error
        if fresh not in self._sessions:
            self._sessions[fresh] = dialer.new_session(self._settings, pool=not fresh)
        return self._sessions[fresh]

    def _disconnect_revoked(self) -> None:
        """Abort the channels and inbound connections of revoked nodes."""
        for channel in tuple(self._channels):
            error = self._authenticator.revocation_error(channel.peer)
            if error is not None:
                channel.abort(error)
        for transport in self._inbound_connections():
            if not self._authenticator.is_trusted(transport):
                transport.abort()

    def _inbound_connections(self) -> list[asyncio.Transport]:
        """Return the open inbound connections."""
        handlers = self._http.connections if self._http is not None else []
        return [handler.transport for handler in handlers if handler.transport is not None]

    async def _close_expired_loop(self) -> None:
        """Periodically abort channels whose peer certificate has expired."""
        while True:
            await asyncio.sleep(self._settings.expiry_check_seconds)
            for channel in tuple(self._channels):
                if self._authenticator.is_expired(channel.not_after):
                    channel.abort(f"the certificate of node {channel.peer.node_id} has expired")

    def _admit(self, transport: asyncio.Transport) -> None:
        """Enforce the total and per-node connection limits, and the stricter ones for unauthenticated
        clients.
        """
        if len(self._inbound_connections()) > self._settings.max_connections:
            log.warning(
                "connection limit reached, rejecting connection: limit=%d", self._settings.max_connections
            )
            transport.abort()
            return
        try:
            if peer_certificate(transport):
                self._admit_node(transport)
                return
        except RemoteError:
            transport.abort()
            return
        self._anonymous = {item: None for item in self._anonymous if not item.is_closing()}
        if len(self._anonymous) >= self._settings.max_anonymous and not self._evict_anonymous():
            transport.abort()
            return
        self._anonymous[transport] = None
        loop = asyncio.get_running_loop()
        loop.call_later(self._settings.anonymous_seconds, transport.abort)

    def _admit_node(self, transport: asyncio.Transport) -> None:
        """Enforce the per-node connection limit, so that one node cannot starve the others."""
        node_id = self._authenticator.node_id(transport)
        limit = self._settings.max_node_connections
        self._node_connections = {
            one: owner for one, owner in self._node_connections.items() if not one.is_closing()
        }
        count = countOf(self._node_connections.values(), node_id)
        if count >= limit:
            transport.abort()
            return
        self._node_connections[transport] = node_id
        if count + 1 == limit:  # log once, not for every rejected connection
            log.warning("per-node connection limit reached: node=%s limit=%d", node_id, limit)

    def _evict_anonymous(self) -> bool:
        """Abort the oldest idle unauthenticated connection, so that idle ones cannot block a join."""
        for item in self._anonymous:
            if item not in self._server.busy_connections:
                item.abort()
                del self._anonymous[item]
                return True
        return False
