"""Websocket frames, read and written in the very turn of the event loop in which they are there.

What belongs here: frames of one connection, goodbyes, and noticing that nobody is there any more. What does
not: what messages say (channel.py), and shaking hands: aiohttp does that, and hands the connection over
before anybody has said anything.

Aiohttp's own reader has a queue, a task and a timer between the connection and us, and its writer a chain of
coroutines: of what a short message cost the two ends together, TLS and the kernel included, that was half.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections import deque
from collections.abc import Callable

from swarmpy.adapters.wire.codec import FrameError

BINARY, CLOSE, PING, PONG = 0x82, 0x88, 0x89, 0x8A
"""First bytes of frames: whole ones, as all that nodes send are."""
_MASKED = 0x80
_NO_MASK = bytes(4)
"""Clients have to mask what they say, for the sake of proxies. Within TLS are none: this changes nothing."""
_MAX_SHORT_LENGTH, _LENGTH_16, _LENGTH_64 = 125, 126, 127
_TIMER_RESOLUTION = 0.001
"""Seconds: timers of uvloop are no more exact."""


def abort_transport(transport: asyncio.Transport) -> None:
    """End a connection at once. Where it was closed twice, and so ends already, an older Python's abort
    fails (that of 3.11.2, which Debian 12 has)."""
    with contextlib.suppress(AttributeError):
        transport.abort()


class WebSocketProtocol(asyncio.Protocol):
    """Takes the connection over. Messages wait until somebody calls `listen`; above `limit` bytes is the end.
    After `heartbeat` seconds of silence the other side is asked, after half of that again it is given up."""

    def __init__(self, transport: asyncio.Transport, limit: int, heartbeat: float, *, client: bool) -> None:
        self.transport = transport
        self._limit, self._heartbeat = limit, heartbeat
        self._mask = _NO_MASK if client else b""
        self._buffer = bytearray()
        self._pending: deque[bytes] = deque()
        self._on_message: Callable[[bytes], None] = self._pending.append
        self._on_close: Callable[[str], None] = lambda _: None
        self._on_lost: Callable[[], None] = lambda: None
        self._close_reason: str | None = None
        self._activity = asyncio.Event()
        """Set when something came before `listen`, or the end."""
        self._writable, self._disconnected = asyncio.Event(), asyncio.Event()
        self._writable.set()
        self._loop = asyncio.get_running_loop()
        self._received_at = self._pong_sent_at = self._loop.time()
        """When anything came last, and when the other side was told so in the middle of a message."""
        self._ping_sent = False
        """Whether it was asked since. Who stood still himself asks first, and reads what came meanwhile."""
        self._close_sent = self._closing = False
        self._timer = self._loop.call_later(heartbeat, self._check_keepalive)
        self._http_protocol = transport.get_protocol()
        transport.set_protocol(self)

    # ------------------------------------------------------------ for the channel

    async def next_message(self) -> bytes | None:
        """The next message, before `listen`; None where none comes any more."""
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
        """From now on call `hear` with each message, `over` once, with what the other side did ("closed the
        channel"), and at last `lost`. A FrameError that `hear` raises is the other side's fault."""
        self._on_message, self._on_close, self._on_lost = on_message, on_close, on_lost
        while self._pending:
            self._abort_on_error(on_message, self._pending.popleft())
        if self._close_reason is not None:
            on_close(self._close_reason)
        if self._disconnected.is_set():
            on_lost()

    def send(self, message: bytes) -> None:
        """Say it. Who says much waits for `drained` after it."""
        self._write_frame(BINARY, message)

    @property
    def write_paused(self) -> bool:
        """Whether the connection takes nothing at the moment: what is said has to wait in memory."""
        return not self._writable.is_set()

    @property
    def arriving(self) -> bool:
        """Whether part of a message is here."""
        return bool(self._buffer)

    async def drain(self) -> None:
        """Return once the connection takes more, or is gone."""
        await self._writable.wait()

    async def close(self, seconds: float) -> None:
        """Say goodbye, after all that was said before, and wait for the other side's, no longer than that.
        What else it says is not heard any more."""
        self._on_message = lambda _: None
        self._send_close()
        if not self._closing and not self._disconnected.is_set():
            self._closing = True
            self._timer.cancel()  # from now on this one ends it, also where nobody waits for that any more
            self._timer = self._loop.call_later(seconds, abort_transport, self.transport)
        await self._disconnected.wait()

    # ------------------------------------------------------------ for aiohttp, which may have read more

    def feed_data(self, data: bytes) -> tuple[bool, bytes]:
        """Take it, all of it, and go on."""
        self.data_received(data)
        return False, b""

    def feed_eof(self) -> None:
        """The end is told to `connection_lost`."""

    # ------------------------------------------------------------ for the event loop

    def data_received(self, data: bytes) -> None:
        """See asyncio.Protocol, as for the others here."""
        self._received_at, self._ping_sent = self._loop.time(), False
        self._buffer += data
        self._abort_on_error(self._dispatch_frames)
        # Whoever says something long cannot ask before it is through, so he is told that it arrives.
        if (
            self.arriving
            and self._close_reason is None
            and self._received_at - self._pong_sent_at > self._heartbeat / 4
        ):
            self._pong_sent_at = self._received_at
            self._write_frame(PONG, b"")

    def pause_writing(self) -> None:
        """Who says much waits."""
        self._writable.clear()

    def resume_writing(self) -> None:
        """It goes on."""
        self._writable.set()

    def connection_lost(self, exc: Exception | None) -> None:
        """Tell everybody, aiohttp too."""
        self._timer.cancel()
        self._disconnected.set()
        self._writable.set()
        self._mark_closed("closed the channel")
        self._on_lost()
        self._http_protocol.connection_lost(exc)

    # ------------------------------------------------------------ inside

    def _abort_on_error(self, work: Callable[..., None], *arguments: bytes) -> None:
        try:
            work(*arguments)
        except FrameError as error:
            self._mark_closed(f"broke the rules of the wire: {error}")
            abort_transport(self.transport)

    def _dispatch_frames(self) -> None:
        while self._close_reason is None and (frame := self._parse_frame()) is not None:
            kind, data = frame
            if kind == BINARY:
                self._on_message(data)
                self._activity.set()
            elif kind == PING:
                if not self.write_paused:  # who takes no answers gets none
                    self._write_frame(PONG, data)
            elif kind == CLOSE:
                self._send_close()
                self.transport.close()
                self._mark_closed("closed the channel")

    def _parse_frame(self) -> tuple[int, bytes] | None:
        """Kind and content of the next frame, once it is there in full. Raises FrameError."""
        buffer = self._buffer
        if len(buffer) < 2:
            return None
        kind, size, start = buffer[0], buffer[1] & ~_MASKED, 2
        if size > _MAX_SHORT_LENGTH:
            start = 4 if size == _LENGTH_16 else 10
            if len(buffer) < start:
                return None
            size = int.from_bytes(buffer[2:start], "big")
        if kind not in (BINARY, CLOSE, PING, PONG) or size > (
            self._limit if kind == BINARY else _MAX_SHORT_LENGTH
        ):
            raise FrameError("a frame that no node sends")
        mask = b""
        if buffer[1] & _MASKED:
            mask, start = bytes(buffer[start : start + 4]), start + 4
        end = start + size
        if len(buffer) < end:
            return None
        data = bytes(memoryview(buffer)[start:end])
        del buffer[:end]
        return kind, data if mask in (b"", _NO_MASK) else _unmask(data, mask)

    def _write_frame(self, kind: int, data: bytes) -> None:
        size, masked = len(data), _MASKED if self._mask else 0
        if size <= _MAX_SHORT_LENGTH:
            header = bytes((kind, masked | size))
        elif size < 1 << 16:
            header = bytes((kind, masked | _LENGTH_16)) + size.to_bytes(2, "big")
        else:
            header = bytes((kind, masked | _LENGTH_64)) + size.to_bytes(8, "big")
        self.transport.write(header + self._mask + data)  # in one piece, or TLS would make two records

    def _send_close(self) -> None:
        if not self._close_sent and not self.transport.is_closing():
            self._close_sent = True
            self._write_frame(CLOSE, b"")

    def _check_keepalive(self) -> None:
        if self._ping_sent:
            self._mark_closed("does not answer any more")
            abort_transport(
                self.transport
            )  # an orderly goodbye of TLS would wait for a peer that is not there
            return
        remaining = self._received_at + self._heartbeat - self._loop.time()
        if remaining < _TIMER_RESOLUTION:
            self._ping_sent, remaining = True, self._heartbeat / 2
            self._write_frame(PING, b"")
        self._timer = self._loop.call_later(remaining, self._check_keepalive)

    def _mark_closed(self, reason: str) -> None:
        if self._close_reason is None:
            self._close_reason = reason
            self._activity.set()
            self._on_close(reason)


def _unmask(data: bytes, mask: bytes) -> bytes:
    """What aiohttp's clients said, as older nodes' are."""
    size = len(data)
    masks = (mask * (size // 4 + 1))[:size]
    return (int.from_bytes(data, "big") ^ int.from_bytes(masks, "big")).to_bytes(size, "big")
