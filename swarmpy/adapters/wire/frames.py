"""WebSocket framing, keepalive and closing, done directly in the event loop's protocol callbacks.

aiohttp performs the upgrade and hands over the connection before any message is sent. Its own reader adds a
queue, a task and a timer, and its writer a chain of coroutines. Together they accounted for half the
end-to-end cost of a short message, including TLS and the kernel.
"""

from __future__ import annotations

import asyncio
import contextlib
import socket
import struct
from collections import deque
from collections.abc import Callable
from contextlib import suppress

from swarmpy.adapters.wire.codec import FrameError
from swarmpy.streams.lateness import slowdown

BINARY, CLOSE, PING, PONG = 0x82, 0x88, 0x89, 0x8A
"""First bytes of frames (FIN plus opcode). Nodes never send fragmented messages."""
_MASKED = 0x80
_NO_MASK = bytes(4)
"""Clients must mask frames to protect proxies. There are none inside TLS, so a zero mask is used."""
_MAX_SHORT_LENGTH, _LENGTH_16, _LENGTH_64 = 125, 126, 127
_TIMER_RESOLUTION = 0.001
"""Resolution of uvloop's timers, in seconds."""
_LAST_ACK_RECEIVED = struct.Struct("=56xI")
"""`tcpi_last_ack_recv` in linux/tcp.h."""


def abort_transport(transport: asyncio.Transport) -> None:
    """Abort a connection, tolerating one that is already closing.

    On older Pythons (3.11.2, as in Debian 12), `abort` fails on a transport that was closed twice.
    """
    with contextlib.suppress(AttributeError):
        transport.abort()


class WebSocketProtocol(asyncio.Protocol):
    """Takes over an upgraded connection. Messages are queued until `listen` is called.

    A message over `limit` bytes aborts the connection. The peer is pinged after `heartbeat` seconds of
    silence. Each ping has half as long to be answered, and the peer is dropped after `max_pings` were not.
    """

    def __init__(
        self, transport: asyncio.Transport, limit: int, heartbeat: float, *, client: bool, max_pings: int = 1
    ) -> None:
        self.transport = transport
        self._limit = limit
        self._heartbeat = heartbeat
        self._max_pings = max_pings
        self.max_acknowledged_pings = 0
        """Applies instead of `max_pings` while the peer's kernel acknowledges them."""
        self._mask = _NO_MASK if client else b""
        self._buffer = bytearray()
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
        """Pings sent since data last arrived. After a local pause, counting them forces a ping and a read
        before the peer is dropped.
        """
        self._close_sent = self._closing = False
        self._timer = self._loop.call_later(heartbeat, self._check_keepalive)
        self._http_protocol = transport.get_protocol()
        transport.set_protocol(self)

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
            self._abort_on_error(on_message, self._pending.popleft())
        if self._close_reason is not None:
            on_close(self._close_reason)
        if self._disconnected.is_set():
            on_lost()

    def send(self, message: bytes) -> None:
        """Write a message without waiting. Await `drain` afterwards for backpressure."""
        self._write_frame(BINARY, message)

    @property
    def write_paused(self) -> bool:
        """Whether the write buffer is full, so that further messages would pile up in memory."""
        return not self._writable.is_set()

    @property
    def arriving(self) -> bool:
        """Whether a message has been partly received."""
        return bool(self._buffer)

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
            self._timer = self._loop.call_later(seconds, abort_transport, self.transport)
        await self._disconnected.wait()

    # ------------------------------------------------------------ aiohttp parser interface

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        """Consume the data that aiohttp read beyond the upgrade response."""
        self.data_received(data)
        return False, b""

    def feed_eof(self) -> None:
        """Do nothing: `connection_lost` handles the end of the stream."""

    # ------------------------------------------------------------ asyncio.Protocol

    def data_received(self, data: bytes) -> None:
        """Buffer `data` and dispatch the complete frames."""
        self._received_at = self._loop.time()
        self._pings = 0
        self._buffer += data
        self._abort_on_error(self._dispatch_frames)
        # The sender cannot ping in the middle of a long message, so send it unsolicited pongs.
        if (
            self.arriving
            and self._close_reason is None
            and self._received_at - self._pong_sent_at > self._heartbeat / 4
        ):
            self._pong_sent_at = self._received_at
            self._write_frame(PONG, b"")

    def pause_writing(self) -> None:
        """Make `drain` block."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """Unblock `drain`."""
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Wake all waiters, and notify the callbacks and aiohttp."""
        self._timer.cancel()
        self._disconnected.set()
        self._writable.set()
        self._mark_closed("closed the channel")
        self._on_lost()
        self._http_protocol.connection_lost(exc)

    # ------------------------------------------------------------ internals

    def _abort_on_error(self, work: Callable[..., None], *arguments: bytes) -> None:
        try:
            work(*arguments)
        except FrameError as error:
            self._mark_closed(f"violated the RPC protocol: {error}")
            abort_transport(self.transport)

    def _dispatch_frames(self) -> None:
        while self._close_reason is None and (frame := self._parse_frame()) is not None:
            kind, data = frame
            if kind == BINARY:
                self._on_message(data)
                self._activity.set()
            elif kind == PING:
                if not self.write_paused:  # do not buffer pongs for a peer that is not reading
                    self._write_frame(PONG, data)
            elif kind == CLOSE:
                self._send_close()
                self.transport.close()
                self._mark_closed("closed the channel")

    def _parse_frame(self) -> tuple[int, bytes] | None:
        """Return the next frame's kind and payload, or None if incomplete. Raise `FrameError` if invalid."""
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        kind = buffer[0]
        size = buffer[1] & ~_MASKED
        start = 2
        if size > _MAX_SHORT_LENGTH:
            start = 4 if size == _LENGTH_16 else 10
            if len(buffer) < start:
                return None
            size = int.from_bytes(buffer[2:start], "big")
        if kind not in (BINARY, CLOSE, PING, PONG) or size > (
            self._limit if kind == BINARY else _MAX_SHORT_LENGTH
        ):
            raise FrameError("unsupported or oversized WebSocket frame")
        mask = b""
        if buffer[1] & _MASKED:
            mask = bytes(buffer[start : start + 4])
            start = start + 4
        end = start + size
        if len(buffer) < end:
            return None
        data = bytes(memoryview(buffer)[start:end])
        del buffer[:end]
        return kind, data if mask in (b"", _NO_MASK) else _unmask(data, mask)

    def _write_frame(self, kind: int, data: bytes) -> None:
        size = len(data)
        masked = _MASKED if self._mask else 0
        if size <= _MAX_SHORT_LENGTH:
            header = bytes((kind, masked | size))
        elif size < 1 << 16:
            header = bytes((kind, masked | _LENGTH_16)) + size.to_bytes(2, "big")
        else:
            header = bytes((kind, masked | _LENGTH_64)) + size.to_bytes(8, "big")
        self.transport.write(header + self._mask + data)  # one write, so that TLS makes one record

    def _send_close(self) -> None:
        if not self._close_sent and not self.transport.is_closing():
            self._close_sent = True
            self._write_frame(CLOSE, b"")

    def _check_keepalive(self) -> None:
        limit = self._max_pings + int(3 * (slowdown() - 1))  # the first ping takes three intervals
        if self._pings >= limit and not (
            self._pings < self.max_acknowledged_pings and self._kernel_answers()
        ):
            self._mark_closed("stopped responding")
            abort_transport(self.transport)  # a TLS shutdown would wait for the dead peer
            return
        remaining = self._received_at + self._heartbeat - self._loop.time()
        if remaining < _TIMER_RESOLUTION:
            self._pings += 1
            remaining = self._heartbeat / 2
            self._write_frame(PING, b"")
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


def _unmask(data: bytes, mask: bytes) -> bytes:
    """Unmask a payload. Older nodes use aiohttp's client, which sends nonzero masks."""
    size = len(data)
    masks = (mask * (size // 4 + 1))[:size]
    return (int.from_bytes(data, "big") ^ int.from_bytes(masks, "big")).to_bytes(size, "big")
