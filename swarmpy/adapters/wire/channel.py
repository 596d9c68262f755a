"""An ordered, bidirectional message channel over a WebSocket, with credit-based flow control.

TCP backpressure alone would not do. The socket is always read, so that pings get replies and a slow reader is
not mistaken for a dead node. Credit limits unread data to the window plus one message.
"""

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.websocket import WebSocketProtocol
from swarmpy.ports import Body, Peer, RemoteError, TransportError


class ChannelRejectedError(TransportError, RemoteError):
    """The channel was rejected. A `TransportError` that also has a `RemoteError`'s code and message."""

    def __init__(self, error: RemoteError) -> None:
        RemoteError.__init__(self, error.code, error.message, error.data)


class WebSocketChannel:
    """One end of a `Channel`. The transport creates it and calls `start` once it is open.

    `limit` is the maximum size of an outgoing message, in bytes.
    """

    def __init__(
        self,
        frames: WebSocketProtocol,
        peer: Peer,
        limit: int,
        settings: TransportSettings,
        not_after: int,
        method: str = "",
    ) -> None:
        self.peer = peer
        self.method = method
        self.transport = frames.transport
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
        """Start receiving, with an initial send credit of `credit` bytes.

        If `accepted` is False (the server side), the first `send` or `recv` accepts the channel. `on_close`
        is called once the connection is gone.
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
        """Whether a message has been partly received."""
        return self._frames.arriving

    async def send(self, body: Body) -> None:
        """Send one body, waiting for credit and buffer space.

        Raise `TransportError` if the channel is closed, or `ValueError` if the body exceeds the method's
        limit.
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
        """Send `body` if that needs no waiting, and return whether it was sent. Raise `ValueError` if too
        large.
        """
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
        """Return the next body. Raise `TransportError` once the channel is closed and drained."""
        self.accept()
        # Credit is granted on the next call, not when a body is returned: only then is the reader known to be
        # making progress.
        if self._consumed * 2 >= self._settings.window and self._close_error is None:
            granted = self._consumed
            self._consumed = 0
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
        """Close gracefully, waiting at most `close_seconds`. Idempotent."""
        self._mark_closed("the channel was closed locally")
        await self._frames.close(self._settings.close_seconds)

    def abort(self, reason: str | RemoteError) -> None:
        """Close immediately, without the closing handshake."""
        self._mark_closed(reason)
        self._frames.transport.abort()

    async def reject(self, error: RemoteError) -> None:
        """Send `error` to the peer, then close."""
        if self._close_error is None:
            self._frames.send(codec.pack([codec.REJECT, codec.unpack(codec.pack_error(error))]))
        await self.close()

    def accept(self) -> None:
        """Send the ACCEPT frame with the initial window, unless it was already sent."""
        if not self._accepted and self._close_error is None:
            self._accepted = True
            self._frames.send(codec.pack([codec.ACCEPT, self._settings.window]))

    def _encode(self, body: Body) -> bytes:
        data = codec.pack([codec.DATA, codec.as_dict(body)])
        if len(data) > self._limit:
            raise ValueError(f"message of {len(data)} bytes exceeds the limit of {self._limit}")
        self.accept()
        return data

    def _copy_close_error(self) -> TransportError:
        """Return a new copy of the close error; raising one object twice would accumulate tracebacks."""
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
                raise codec.FrameError("flow control window exceeded")
            self._inbox_bytes += len(data)
            self._inbox.append((body, len(data)))
            self._readable.set()
        elif kind == codec.CREDIT and len(rest) == 1:
            self._credit += parse_credit(rest[0])
            self._has_credit.set()
        elif kind == codec.REJECT and len(rest) == 1:
            self._mark_closed(codec.error_from_body(codec.as_body(rest[0])))
        else:
            raise codec.FrameError("unexpected frame")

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
    """Validate a window or credit value. Raise `FrameError` if it is out of range."""
    if type(value) is not int or not 0 < value <= 1 << 30:
        raise codec.FrameError("credit out of range")
    return value
