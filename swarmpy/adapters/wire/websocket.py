"""A WebSocket with callbacks, and a keepalive that tells a slow peer from a dead one.

aiohttp reads and writes the frames. Its own heartbeat would drop a peer after one late pong.
"""

import asyncio
import socket
import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import cast

from aiohttp import ClientWebSocketResponse, WebSocketError, WSMsgType, web

from swarmpy.adapters.wire.codec import FrameError
from swarmpy.streams.lateness import slowdown

_TIMER_RESOLUTION = 0.001
"""Resolution of uvloop's timers, in seconds."""
_LAST_ACK_RECEIVED = struct.Struct("=56xI")
"""`tcpi_last_ack_recv` in linux/tcp.h."""


class WebSocketProtocol(asyncio.Protocol):
    """Sits between a connection and aiohttp's protocol. Messages are queued until `listen` is called.

    `websocket` must have `autoping` and `autoclose` off. The peer is pinged after `heartbeat` seconds of
    silence. Each ping has half as long to be answered, and the peer is dropped after `max_pings` were not.
    """

    def __init__(
        self,
        websocket: ClientWebSocketResponse | web.WebSocketResponse,
        transport: asyncio.Transport,
        heartbeat: float,
        max_pings: int,
    ) -> None:
        self.transport = transport
        self._websocket = websocket
        self._heartbeat = heartbeat
        self._max_pings = max_pings
        self.max_acknowledged_pings = 0
        """Applies instead of `max_pings` while the peer's kernel acknowledges them."""
        self.arriving = False
        """Whether data has arrived since the last complete frame."""
        self._pending: deque[bytes] = deque()
        self._on_message: Callable[[bytes], None] = self._pending.append
        self._on_close: Callable[[str], None] = lambda _: None
        self._on_lost: Callable[[], None] = lambda: None
        self._close_reason: str | None = None
        self._activity = asyncio.Event()
        """Set when a message arrives or the connection closes."""
        self._writable = asyncio.Event()
        self._disconnected = asyncio.Event()
        self._writable.set()
        self._loop = asyncio.get_running_loop()
        self._received_at = self._pong_sent_at = self._loop.time()
        """When data last arrived, and when an unsolicited pong was last sent during a partial message."""
        self._pings = 0
        """Pings sent since data last arrived. They are counted so that a local pause drops no peer."""
        self._close_sent = self._closing = False
        self._timer = self._loop.call_later(heartbeat, self._check_keepalive)
        self._aiohttp = cast(asyncio.Protocol, transport.get_protocol())
        transport.set_protocol(self)
        self._reading = asyncio.create_task(self._read(), name="websocket")
        self._reading.add_done_callback(self._abort_unless_closed)

    # ------------------------------------------------------------ channel interface

    async def next_message(self) -> bytes | None:
        """Return the next message, or None once closed. Only for use before `listen`."""
        while not self._pending and self._close_reason is None:
            self._activity.clear()
            await self._activity.wait()
        return self._pending.popleft() if self._pending else None

    def listen(
        self,
        on_message: Callable[[bytes], None],
        on_close: Callable[[str], None],
        on_lost: Callable[[], None],
    ) -> None:
        """Register the callbacks, and deliver any queued messages.

        `on_message` gets each message; a `FrameError` from it aborts the connection as a protocol violation.
        `on_close` is called once with what the peer did (such as "closed the channel"). `on_lost` is called
        last.
        """
        self._on_message = on_message
        self._on_close = on_close
        self._on_lost = on_lost
        while self._pending:
            self._deliver(self._pending.popleft())
        if self._close_reason is not None:
            on_close(self._close_reason)
        if self._disconnected.is_set():
            on_lost()

    def send(self, message: bytes) -> None:
        """Write a message without waiting. Await `drain` afterwards for backpressure."""
        self._write_frame(WSMsgType.BINARY, message)

    @property
    def write_paused(self) -> bool:
        """Whether the write buffer is full, so that further messages would pile up in memory."""
        return not self._writable.is_set()

    async def drain(self) -> None:
        """Wait until the connection is writable or closed."""
        await self._writable.wait()

    async def close(self, seconds: float) -> None:
        """Send a close frame after the pending data, and wait up to `seconds` for the peer's.

        Further incoming messages are discarded.
        """
        self._on_message = lambda _: None
        self._send_close()
        if not self._closing and not self._disconnected.is_set():
            self._closing = True
            self._timer.cancel()  # the close timer takes over, even if the caller is cancelled
            self._timer = self._loop.call_later(seconds, self.transport.abort)
        await self._disconnected.wait()

    # ------------------------------------------------------------ asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        """Note that the peer is alive, and pass `data` on."""
        self._received_at = self._loop.time()
        self._pings = 0
        # The sender cannot ping in the middle of a long message, so send it unsolicited pongs.
        if self.arriving and self._received_at - self._pong_sent_at > self._heartbeat / 4:
            self._pong_sent_at = self._received_at
            self._write_frame(WSMsgType.PONG, b"")
        self.arriving = True
        self._aiohttp.data_received(data)

    def pause_writing(self) -> None:
        """Make `drain` block."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Unblock `drain`."""
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Notify aiohttp, and the callbacks once they have the messages that had arrived."""
        self._timer.cancel()
        self._aiohttp.connection_lost(exc)
        self._reading.add_done_callback(self._finish)

    # ------------------------------------------------------------ internals

    def _abort_unless_closed(self, _reading: object) -> None:
        if self._close_reason is None:  # the task has failed, or was cancelled
            self._abort("could not be read from")

    def _finish(self, _reading: object) -> None:
        self._disconnected.set()
        self._writable.set()
        self._mark_closed("closed the channel")
        self._on_lost()

    async def _read(self) -> None:
        while self._close_reason is None:
            frame = await self._websocket.receive()
            self.arriving = False
            if frame.type is WSMsgType.BINARY:
                self._deliver(frame.data)
            elif frame.type is WSMsgType.PING:
                if not self.write_paused:  # do not buffer pongs for a peer that is not reading
                    self._write_frame(WSMsgType.PONG, frame.data)
            elif frame.type is WSMsgType.TEXT or isinstance(frame.data, WebSocketError):
                self._abort("violated the RPC protocol: unsupported or oversized WebSocket frame")
            elif frame.type is not WSMsgType.PONG:
                self._send_close()
                self.transport.close()
                self._mark_closed("closed the channel")

    def _deliver(self, message: bytes) -> None:
        try:
            self._on_message(message)
        except FrameError as error:
            self._abort(f"violated the RPC protocol: {error}")
        self._activity.set()

    def _abort(self, reason: str) -> None:
        self._mark_closed(reason)
        self.transport.abort()  # a TLS shutdown would wait for the peer

    def _write_frame(self, kind: WSMsgType, data: bytes) -> None:
        """Write at once, so that a busy event loop does not delay Raft's messages.

        aiohttp's coroutine waits only for compression, which is off, and after `pause_writing`, which it is
        never told of. One step therefore completes it.
        """
        with suppress(StopIteration, ConnectionError):
            self._websocket.send_frame(data, kind).send(None)

    def _send_close(self) -> None:
        if not self._close_sent and not self.transport.is_closing():
            self._close_sent = True
            self._write_frame(WSMsgType.CLOSE, b"")

    def _check_keepalive(self) -> None:
        limit = self._max_pings + int(3 * (slowdown() - 1))  # the first ping takes three intervals
        if self._pings >= limit and not (
            self._pings < self.max_acknowledged_pings and self._kernel_answers()
        ):
            self._abort("stopped responding")
            return
        remaining = self._received_at + self._heartbeat - self._loop.time()
        if remaining < _TIMER_RESOLUTION:
            self._pings += 1
            remaining = self._heartbeat / 2
            self._write_frame(WSMsgType.PING, b"")
        self._timer = self._loop.call_later(remaining, self._check_keepalive)

    def _kernel_answers(self) -> bool:
        """Return whether the peer's kernel has acknowledged data since the last ping was due."""
        with suppress(OSError, AttributeError):  # the socket may be closed
            info = self.transport.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 64)
            since_ack_ms: int = _LAST_ACK_RECEIVED.unpack_from(info)[0]
            return since_ack_ms < 750 * self._heartbeat
        return False

    def _mark_closed(self, reason: str) -> None:
        if self._close_reason is None:
            self._close_reason = reason
            self._activity.set()
            self._on_close(reason)
