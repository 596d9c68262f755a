"""Stream multiplexer: many socket connections over the stdin and stdout of one ssh session.

Both ends run the same code. Each channel joins a socket here to a socket there, with half-close and with
credit-based flow control, so that a connection that nobody reads does not stall the others.

The relay first writes `GREETING`, which holds the protocol's version. After that, both ends send frames: a
type (1 byte), a channel (4 bytes) and a length (4 bytes), big-endian, followed by that many bytes.
"""

import socket
import struct
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from enum import IntEnum
from queue import Empty, SimpleQueue
from typing import IO

GREETING_PREFIX = b"swarmpy ssh-relay "
GREETING = GREETING_PREFIX + b"1\n"
MAX_PAYLOAD = 1 << 16
WINDOW = 1 << 21
"""Bytes that a channel may send before they are acknowledged. The same as in OpenSSH."""
_HEADER = struct.Struct("!BII")
_CLOSE_POLL_INTERVAL = 1.0


class Frame(IntEnum):
    """Frame types."""

    OPEN = 1
    """To the relay: connect this new channel to the daemon."""
    OPENED = 2
    DAEMON_DOWN = 3
    """Answers OPEN if nothing listens on the daemon's socket. The payload is a message."""
    FAILED = 4
    """Answers OPEN after any other error. The payload is a message."""
    DATA = 5
    ACK = 6
    """The payload is the number of bytes that were delivered, as a big-endian integer."""
    EOF = 7
    """The sender has no more data."""
    STOP = 8
    """The sender's socket accepts no more data."""


class ProtocolError(Exception):
    """The other end sent something that is not a valid frame."""


def read_frames(source: IO[bytes]) -> Iterator[tuple[Frame, int, bytes]]:
    """Yield the type, channel and payload of each frame until `source` ends. Raises ProtocolError."""
    while True:
        header = source.read(_HEADER.size)
        if len(header) != _HEADER.size:
            return
        kind, channel, length = _HEADER.unpack(header)
        if not min(Frame) <= kind <= max(Frame) or length > MAX_PAYLOAD:
            raise ProtocolError(f"invalid frame header {header.hex()}")
        payload = source.read(length)
        if len(payload) < length:
            return
        yield Frame(kind), channel, payload


class Multiplexer:
    """One end of a session. Thread-safe."""

    def __init__(self, source: IO[bytes], sink: IO[bytes]) -> None:
        self._source = source
        self._sink = sink
        self._sink_lock = threading.Lock()
        self._channels: dict[int, _Channel] = {}

    def send(self, kind: Frame, channel: int, payload: bytes = b"") -> None:
        """Send a frame, or drop it if the session has ended, which `run` notices too."""
        with self._sink_lock, suppress(OSError, ValueError):
            self._sink.write(_HEADER.pack(kind, channel, len(payload)) + payload)
            self._sink.flush()

    def attach(self, number: int, sock: socket.socket, announce: Frame | None = None) -> None:
        """Take over the blocking socket `sock` as a channel. `announce` is sent ahead of its data."""
        channel = self._channels[number] = _Channel(
            sock, lambda kind, payload: self.send(kind, number, payload)
        )

        def serve() -> None:
            if announce:
                self.send(announce, number)
            channel.run()
            self._channels.pop(number, None)

        threading.Thread(target=serve, daemon=True).start()

    def run(self, on_setup: Callable[[Frame, int, bytes], None]) -> None:
        """Dispatch incoming frames until the session ends, then end all channels. Raises ProtocolError.

        `on_setup` receives OPEN and its answers. It must not block or call `send`: if both ends waited to
        write, neither would read.
        """
        try:
            for kind, number, payload in read_frames(self._source):
                if kind < Frame.DATA:
                    on_setup(kind, number, payload)
                elif channel := self._channels.get(number):
                    channel.receive(kind, payload)
        finally:
            for channel in self._channels.copy().values():
                channel.receive(Frame.STOP, b"")
                channel.receive(Frame.EOF, b"")

    def close(self) -> None:
        """Tell the other end that the session is over, unless a write is stuck."""
        if self._sink_lock.acquire(timeout=_CLOSE_POLL_INTERVAL):
            with suppress(OSError):
                self._sink.close()
            self._sink_lock.release()


class _Channel:
    """Copies between one socket and the session, with a thread for each direction."""

    def __init__(self, sock: socket.socket, send: Callable[[Frame, bytes], None]) -> None:
        self._sock = sock
        self._send = send
        self._incoming: SimpleQueue[bytes | None] = SimpleQueue()
        self._changed = threading.Condition()
        self._credit = WINDOW
        self._undelivered = 0
        self._stopped = False
        self._read_to_end = False

    def run(self) -> None:
        """Copy until both directions have ended, then close the socket."""
        reader = threading.Thread(target=self._copy_from_socket, daemon=True)
        reader.start()
        self._copy_to_socket()
        reader.join()
        with self._changed:
            self._sock.close()

    def receive(self, kind: Frame, payload: bytes) -> None:
        """Handle a frame without blocking. Raises ProtocolError."""
        with self._changed:
            if kind == Frame.DATA:
                self._undelivered += len(payload)
                if self._undelivered > WINDOW:
                    raise ProtocolError("a channel exceeded its window")
                self._incoming.put(payload)
            elif kind == Frame.EOF:
                self._incoming.put(None)
            elif kind == Frame.ACK:
                self._credit += int.from_bytes(payload)
            else:
                self._stopped = True
                with suppress(OSError):
                    self._sock.shutdown(socket.SHUT_RD)
            self._changed.notify()

    def _copy_from_socket(self) -> None:
        with suppress(OSError):
            while size := self._await_credit():
                data = self._sock.recv(size)
                if not data:
                    break
                with self._changed:
                    self._credit -= len(data)
                self._send(Frame.DATA, data)
        self._send(Frame.EOF, b"")
        self._read_to_end = True
        self._incoming.put(b"")

    def _await_credit(self) -> int:
        with self._changed:
            self._changed.wait_for(lambda: self._credit or self._stopped)
            return 0 if self._stopped else min(self._credit, MAX_PAYLOAD)

    def _copy_to_socket(self) -> None:
        try:
            while (data := self._next_incoming()) is not None:
                self._sock.sendall(data)
                if data:
                    with self._changed:
                        self._undelivered -= len(data)
                    self._send(Frame.ACK, len(data).to_bytes(4))
            self._sock.shutdown(socket.SHUT_WR)
        except OSError:
            self._send(Frame.STOP, b"")

    def _next_incoming(self) -> bytes | None:
        # To a reader, a close looks like a half-close. An empty write fails only after a close.
        try:
            return self._incoming.get(timeout=_CLOSE_POLL_INTERVAL if self._read_to_end else None)
        except Empty:
            return b""
