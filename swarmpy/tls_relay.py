"""A blocking TLS connection that can be half-closed, and a relay between it and a plain socket.

Both ends of `tcp://` use it, so that the code behind them sees a Unix socket, as it does locally. An exec
session signals the end of its input with close_notify and then keeps reading, which neither `ssl.SSLSocket`
nor the event loops' TLS transports allow.
"""

from __future__ import annotations

import select
import socket
import ssl
import threading
from contextlib import suppress

CHUNK_BYTES = 1 << 17
_KEEPALIVE = {"TCP_KEEPIDLE": 30, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""A peer that vanishes during a quiet stream is noticed within a minute, and NAT mappings stay open."""


class TlsConnection:
    """TLS on a connected socket. One thread may read while another writes. I/O methods raise OSError.

    It is the client's end if `server_name` is given.
    """

    def __init__(self, sock: socket.socket, context: ssl.SSLContext, server_name: str | None = None) -> None:
        self.sock = sock
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_name is None, server_name)
        self._lock = threading.Lock()
        self._plain: socket.socket | None = None
        self._ended = False

    def handshake(self) -> bytes:
        """Return the peer's certificate (DER), or b"" if it presented none."""
        self.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for name, value in _KEEPALIVE.items():
            if hasattr(socket, name):
                self.sock.setsockopt(socket.IPPROTO_TCP, getattr(socket, name), value)
        while True:
            try:
                self._tls.do_handshake()
                return self._tls.getpeercert(binary_form=True) or b""
            except ssl.SSLWantReadError:
                pass
            finally:  # also sends the alert after a failure
                self.sock.sendall(self._outgoing.read())
            self._incoming.write(self._read_socket())

    def receive(self) -> bytes:
        """Return the next data, or b"" once the peer has ended its direction."""
        data = self._decrypt(b"") if self._incoming.pending else b""
        while not data and not self._ended:
            data = self._decrypt(self._read_socket())
        return data

    def sendall(self, data: bytes) -> None:
        """Send all of `data`."""
        with self._lock:
            self._tls.write(data)
            records = self._outgoing.read()
        self.sock.sendall(records)

    def abort(self) -> None:
        """End both directions, which wakes every thread that waits for them. Thread-safe."""
        for sock in filter(None, (self.sock, self._plain)):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def relay(self, plain: socket.socket, received: bytes = b"", linger: float = 0.0) -> None:
        """Copy in both directions until either peer has gone. The caller closes the sockets afterwards.

        `received` is delivered to `plain` first. Once that is closed, the TLS peer may keep sending for
        `linger` seconds, so that an upload which was refused early gets to read the reason.
        """
        self._plain = plain
        inbound = threading.Thread(target=self._copy_to, args=(plain, received), daemon=True)
        inbound.start()
        with suppress(OSError):
            with suppress(ConnectionResetError):  # it closed with input unread, which ends its output too
                while data := plain.recv(CHUNK_BYTES):
                    self.sendall(data)
            self._end_sending()
            poller = select.poll()
            poller.register(plain, select.POLLHUP)
            poller.poll()
        inbound.join(linger)
        self.abort()
        inbound.join()

    def _copy_to(self, plain: socket.socket, data: bytes) -> None:
        with suppress(OSError):
            while data := data or self.receive():
                with suppress(ConnectionError):  # nobody reads any more: discard the rest
                    plain.sendall(data)
                data = b""
            plain.shutdown(socket.SHUT_WR)
            self.sock.recv(1)  # returns when the peer closes the connection for good
        self.abort()

    def _end_sending(self) -> None:
        with self._lock:
            with suppress(ssl.SSLWantReadError):  # the peer's direction is still open
                self._tls.unwrap()
            records = self._outgoing.read()
        self.sock.sendall(records)

    def _read_socket(self) -> bytes:
        if not (records := self.sock.recv(CHUNK_BYTES)):
            raise ConnectionResetError("the connection was closed")
        return records

    def _decrypt(self, records: bytes) -> bytes:
        """Decrypt all complete records. OpenSSL fails if one is still unread when this end is closed."""
        parts = []
        with self._lock, suppress(ssl.SSLWantReadError):
            self._incoming.write(records)
            with suppress(ssl.SSLZeroReturnError):
                while part := self._tls.read(1 << 14):
                    parts.append(part)
            self._ended = True
        return b"".join(parts)
