"""A channel: ordered bodies both ways over one websocket, with credit.

What belongs here: what frames mean, flow control and the end of one channel. What does not: TLS, HTTP, bytes
of frames (frames.py), and who may open channels.

Flow control is by credit and not by TCP alone: what arrives is always read, so that pings are answered and
a slow reader is never taken for a dead node, while unread bodies stay bounded by the window and one message.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.frames import WebSocketProtocol, abort_transport
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.ports import Body, Peer, RemoteError, TransportError


class ChannelRejectedError(TransportError, RemoteError):
    """The channel ended with a refusal: a WireError for who only knows ports, with code and message."""

    def __init__(self, error: RemoteError) -> None:
        RemoteError.__init__(self, error.code, error.message, error.data)


class WebSocketChannel:
    """One end of a channel; see ports.Channel. Made by the wire, which calls `begin` once it is open.
    `limit`: the largest message that it sends, bytes."""

    def __init__(
        self, frames: WebSocketProtocol, peer: Peer, limit: int, settings: TransportSettings, not_after: int
    ) -> None:
        self.peer = peer
        self.not_after = not_after
        """When the certificate that opened the channel expires, ns since the epoch."""
        self._frames = frames
        self._settings = settings
        self._limit = limit
        self._inbox: deque[tuple[Body, int]] = deque()
        self._inbox_bytes = 0
        self._consumed = 0
        self._credit = 0
        self._readable = asyncio.Event()
        self._has_credit = asyncio.Event()
        self._send_lock = asyncio.Lock()
        self._close_error: TransportError | None = None
        self._accepted = True

    def start(
        self, credit: int, on_close: Callable[[WebSocketChannel], None], *, accepted: bool = True
    ) -> None:
        """Take what arrives, allowed to send `credit` bytes.

        With `accepted` false (the serving side), the first send or recv accepts the channel. `on_end` is
        called once the connection is gone.
        """
        self._accepted = accepted
        self._credit += credit
        self._frames.listen(
            self._on_message,
            lambda reason: self._mark_closed(f"{self._describe_peer()} {reason}"),
            lambda: on_close(self),
        )

    @property
    def closed(self) -> bool:
        """Whether nothing more can be sent."""
        return self._close_error is not None

    @property
    def has_partial_message(self) -> bool:
        """See ports.Channel."""
        return self._frames.arriving

    async def send(self, body: Body) -> None:
        """Send one body, waiting while the other side is slow.

        Raises WireError when the channel has ended, ValueError for a body above the method's limit.
        """
        data = self._encode(body)
        async with self._send_lock:
            while self._credit <= 0 and self._close_error is None:
                self._has_credit.clear()
                await self._has_credit.wait()
            if self._close_error is not None:
                raise self._copy_close_error()
            self._credit -= len(data)
            self._frames.send(data)
            await self._frames.drain()

    def try_send(self, body: Body) -> bool:
        """See ports.Channel. Raises ValueError for a body above the method's limit."""
        if (
            self._credit <= 0
            or self._close_error is not None
            or self._send_lock.locked()
            or self._frames.write_paused
        ):
            return False
        data = self._encode(body)
        self._credit -= len(data)
        self._frames.send(data)
        return True

    async def recv(self) -> Body:
        """The next body; what arrived before the end is still given. Raises WireError after it."""
        self.accept()
        # Credit is granted when more is asked for, not when something was taken: by then the taker has shown
        # that it goes on.
        if self._consumed * 2 >= self._settings.window and self._close_error is None:
            granted, self._consumed = self._consumed, 0
            self._frames.send(codec.pack([codec.CREDIT, granted]))
        while not self._inbox:
            if self._close_error is not None:
                raise self._copy_close_error()
            self._readable.clear()
            await self._readable.wait()
        # No await between here and the return: a cancelled recv loses nothing.
        body, size = self._inbox.popleft()
        self._inbox_bytes -= size
        self._consumed += size
        return body

    async def close(self) -> None:
        """Say goodbye, within the close time, and release everything; idempotent."""
        self._mark_closed("the channel was closed on this side")
        await self._frames.close(self._settings.close_seconds)

    def abort(self, reason: str | RemoteError) -> None:
        """End at once, without goodbye."""
        self._mark_closed(reason)
        abort_transport(self._frames.transport)

    async def reject(self, error: RemoteError) -> None:
        """Tell the other side why, then close."""
        if self._close_error is None:
            self._frames.send(codec.pack([codec.REJECT, codec.unpack(codec.pack_error(error))]))
        await self.close()

    def accept(self) -> None:
        """Tell the dialling side, once, that its channel is open and how much it may send."""
        if not self._accepted and self._close_error is None:
            self._accepted = True
            self._frames.send(codec.pack([codec.ACCEPT, self._settings.window]))

    def _encode(self, body: Body) -> bytes:
        data = codec.pack([codec.DATA, codec.as_dict(body)])
        if len(data) > self._limit:
            raise ValueError(f"a message of {len(data)} bytes is above the limit of {self._limit}")
        self.accept()
        return data

    def _copy_close_error(self) -> TransportError:
        """A fresh exception each time: one object raised twice would gather both tracebacks."""
        end = self._close_error
        assert end is not None
        if isinstance(end, ChannelRejectedError):
            return ChannelRejectedError(end)
        return TransportError(str(end))

    def _on_message(self, data: bytes) -> None:
        kind, rest = codec.unpack_frame(data)
        if kind == codec.DATA and len(rest) == 1:
            body = codec.as_body(rest[0])
            if self._inbox_bytes > self._settings.window:
                raise codec.FrameError("more was sent than allowed")
            self._inbox_bytes += len(data)
            self._inbox.append((body, len(data)))
            self._readable.set()
        elif kind == codec.CREDIT and len(rest) == 1:
            self._credit += parse_credit(rest[0])
            self._has_credit.set()
        elif kind == codec.REJECT and len(rest) == 1:
            self._mark_closed(codec.error_from_body(codec.as_body(rest[0])))
        else:
            raise codec.FrameError("a frame that has no place here")

    def _mark_closed(self, reason: str | RemoteError) -> None:
        if self._close_error is not None:
            return
        self._close_error = (
            TransportError(reason) if isinstance(reason, str) else ChannelRejectedError(reason)
        )
        self._readable.set()
        self._has_credit.set()

    def _describe_peer(self) -> str:
        return f"node {self.peer.node_id} at {self.peer.address}"


def parse_credit(value: Any) -> int:
    """A window or credit. Raises FrameError for what is none."""
    if type(value) is not int or not 0 < value <= 1 << 30:
        raise codec.FrameError("a credit out of range")
    return value
