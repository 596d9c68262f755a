"""Simulated RPC channel: ordered delivery, credit-based flow control, close, reset and timeout."""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

import msgpack

from swarmpy.ports import Body, Peer, RemoteError, TransportError
from swarmpy.sim.runtime.network import Endpoint, SimNet

ACCEPT, REFUSE, DATA, CLOSE = 1, 2, 3, 5
WINDOW_BYTES = 256 * 1024
"""Maximum unread bytes in flight per direction."""
DEAD_PEER_TIMEOUT = (3.0, 10.0)
"""Range of seconds after which an unresponsive connection is aborted."""


def pack(body: Body) -> bytes:
    """Encode `body`. Raises TypeError for values that the real transport cannot send."""
    data: bytes = msgpack.packb(dict(body), use_bin_type=True)
    return data


def unpack(data: bytes) -> dict[str, Any]:
    """Decode a body into new objects that share nothing with the sender's."""
    body: dict[str, Any] = msgpack.unpackb(data, raw=False, strict_map_key=True)
    return body


def fail_future(future: asyncio.Future[Any], error: Exception) -> None:
    """Set `error` on `future` unless it is done. The future need not have a waiter."""
    if not future.done():
        future.set_exception(error)
        future.exception()  # mark as retrieved so that asyncio does not log it


class ChannelRefusedError(TransportError, RemoteError):
    """The peer closed the channel with an error."""

    def __init__(self, error: RemoteError) -> None:
        RemoteError.__init__(self, error.code, error.message, error.data)


class SimChannel:
    """Simulated `ports.Channel`. `opened` is the client's future, or None on the server side."""

    def __init__(
        self, net: SimNet, transport: Endpoint, peer: Peer, opened: asyncio.Future[Any] | None
    ) -> None:
        self.peer = peer
        self.has_partial_message = False  # bodies arrive atomically
        self.transport = transport
        self.before_use: Callable[[], None] | None = None
        self.method = ""
        """The RPC method. Set on the server side only."""
        self._net = net
        self._opened = opened
        self._number = net.next_id()
        self._remote: SimChannel | None = None
        self._inbox: deque[bytes] = deque()
        self._stalled: deque[tuple[int, bytes]] = deque()
        self._reader: asyncio.Future[None] | None = None
        self._credit_available: asyncio.Future[None] | None = None
        self._credit = WINDOW_BYTES
        self._last_arrival = 0.0
        self._timeout_armed = False
        self._close_reason: TransportError | None = None

    def connect(self, other: SimChannel) -> None:
        """Connect the two ends."""
        self._remote = other
        other._remote = self
        self._net.channels[self._number] = self
        self._net.channels[other._number] = other

    def connects(self, one: str, other: str) -> bool:
        """Whether the channel connects these two hosts."""
        return self._remote is not None and {self.transport.host, self._remote.transport.host} == {one, other}

    # ------------------------------------------------------------ port interface

    async def send(self, body: Body) -> None:
        """Send one body, waiting for flow-control credit. Raises TransportError."""
        self._run_before_use()
        while self._credit <= 0 and self._close_reason is None:
            if self._credit_available is None:
                self._credit_available = self._net.loop.create_future()
            await asyncio.shield(self._credit_available)
        if self._close_reason is not None:
            raise self._close_error()
        self._send_body(body)

    def try_send(self, body: Body) -> bool:
        """Send one body without blocking. Return whether it was sent."""
        self._run_before_use()
        if self._credit <= 0 or self._close_reason is not None:
            return False
        self._send_body(body)
        return True

    async def recv(self) -> Body:
        """Return the next body. Raises TransportError."""
        self._run_before_use()
        while not self._inbox:
            if self._close_reason is not None:
                raise self._close_error()
            self._reader = self._net.loop.create_future()
            await self._reader
        data = self._inbox.popleft()
        if self._remote is not None:
            self._remote.grant_credit(len(data))
        return unpack(data)

    async def close(self) -> None:
        """Close the channel after the frames already sent. Idempotent."""
        if self._close_reason is None:
            self.send_frame(CLOSE, b"")
            self._finish(TransportError("the channel was closed locally"))

    # ------------------------------------------------------------ connection

    def send_frame(self, kind: int, data: bytes) -> None:
        """Schedule a frame for delivery after all earlier frames."""
        other = self._remote
        net = self._net
        if other is None or self._close_reason is not None or not self.transport.process.alive:
            return
        source = self.transport.host
        target = other.transport.host
        link = net.link(source, target)
        if link.reset and net.rng.random() < link.reset:
            self.abort("the connection was reset")
            return
        arrival = max(self._last_arrival, net.loop.now + net.delay(source, target))
        self._last_arrival = arrival
        net.schedule(arrival - net.loop.now, other._receive_frame, kind, data)

    def _receive_frame(self, kind: int, data: bytes) -> None:
        other = self._remote
        net = self._net
        assert other is not None
        if self._close_reason is not None:
            return
        if self._stalled or net.is_blocked(other.transport.host, self.transport.host):
            self._stalled.append((kind, data))
            self._arm_timeout()
            other._arm_timeout()
            return
        if net.is_blocked(self.transport.host, other.transport.host):
            other._arm_timeout()  # its packets arrive but our acknowledgements do not
        self._handle_frame(kind, data)

    def _handle_frame(self, kind: int, data: bytes) -> None:
        net = self._net
        net.delivered += 1
        net.trace.mark(b"frame %d %d %d" % (self._number, kind, len(data)))
        if kind == DATA:
            if self.method and net.on_request is not None:
                net.on_request(self.transport, self.peer, self.method)()
            self._inbox.append(data)
            self._wake_reader()
        elif kind == ACCEPT:
            if self._opened is not None and not self._opened.done():
                self._opened.set_result(None)
        elif kind == REFUSE:
            code, message, extra = msgpack.unpackb(data)
            self._finish(ChannelRefusedError(RemoteError(code, message, extra)))
        else:
            self._finish(TransportError(f"node {self.peer.node_id} closed the channel"))

    def deliver_stalled(self) -> None:
        """Deliver the frames delayed by a partition that has healed, or randomly reset the connection."""
        other = self._remote
        net = self._net
        if not self._stalled or other is None or net.is_blocked(other.transport.host, self.transport.host):
            return
        if net.rng.random() < 0.3:
            self.abort("the connection was reset")
            return
        stalled = self._stalled
        self._stalled = deque()
        for kind, data in stalled:
            if self._close_reason is None:
                self._handle_frame(kind, data)

    def grant_credit(self, size: int) -> None:
        """Return `size` bytes of credit after the peer has read them."""
        self._credit += size
        if self._credit > 0 and self._credit_available is not None:
            self._net.schedule(0.0, self._wake_sender)

    def _wake_sender(self) -> None:
        waiter = self._credit_available
        self._credit_available = None
        if waiter is not None and not waiter.done():
            waiter.set_result(None)

    def abort(self, reason: str) -> None:
        """Abort immediately. The peer gets a reset if it is reachable, and otherwise times out."""
        if self._close_reason is not None:
            return
        other = self._remote
        net = self._net
        self._finish(TransportError(reason))
        if other is None or other._close_reason is not None:
            return
        if net.is_blocked(self.transport.host, other.transport.host):
            other._arm_timeout()
        else:
            net.schedule(net.delay(self.transport.host, other.transport.host), other._on_reset)

    def _on_reset(self) -> None:
        other = self._remote
        if other is not None and self._net.is_blocked(other.transport.host, self.transport.host):
            self._arm_timeout()
            return
        self._finish(TransportError(f"the channel to node {self.peer.node_id} was reset"))

    def _arm_timeout(self) -> None:
        """Start a timer that aborts the channel unless connectivity returns."""
        if self._timeout_armed or self._close_reason is not None:
            return
        self._timeout_armed = True
        self._net.schedule(self._net.rng.uniform(*DEAD_PEER_TIMEOUT), self._on_timeout)

    def _on_timeout(self) -> None:
        self._timeout_armed = False
        other = self._remote
        net = self._net
        if other is None or self._close_reason is not None:
            return
        local_host = self.transport.host
        remote_host = other.transport.host
        if (
            other._close_reason is not None
            or net.is_blocked(local_host, remote_host)
            or net.is_blocked(remote_host, local_host)
        ):
            self.abort("the connection timed out")

    # ------------------------------------------------------------ helpers

    def _run_before_use(self) -> None:
        if self.before_use is not None:
            before = self.before_use
            self.before_use = None
            before()

    def _send_body(self, body: Body) -> None:
        data = pack(body)
        self._credit -= len(data)
        if self._net.on_message is not None and self._remote is not None:
            self._net.on_message(self.transport.host, self._remote.transport.host, body)
        self.send_frame(DATA, data)

    def _close_error(self) -> TransportError:
        reason = self._close_reason
        assert reason is not None
        return (
            ChannelRefusedError(reason)
            if isinstance(reason, ChannelRefusedError)
            else TransportError(str(reason))
        )

    def _wake_reader(self) -> None:
        reader = self._reader
        self._reader = None
        if reader is not None and not reader.done():
            reader.set_result(None)

    def _finish(self, reason: TransportError) -> None:
        if self._close_reason is not None:
            return
        self._close_reason = reason
        self._net.channels.pop(self._number, None)
        if self._opened is not None and not self._opened.done():
            failure: Exception = reason
            if isinstance(reason, ChannelRefusedError):
                failure = RemoteError(reason.code, reason.message, reason.data)
            fail_future(self._opened, failure)
        self._wake_reader()
        self._wake_sender()
