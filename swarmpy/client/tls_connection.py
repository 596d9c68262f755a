"""A blocking TLS connection that can be half-closed, and a relay between it and a plain socket.

Both ends of `tcp://` use it, so that the code behind them sees a Unix socket, as it does locally. An exec
session signals the end of its input with close_notify and then keeps reading, which neither `ssl.SSLSocket`
nor the event loops' TLS transports allow.
"""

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
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._tls = context.wrap_bio(self._incoming, self._outgoing, server_name is None, server_name)
        self._lock = threading.Lock()
        self.plain: socket.socket | None = None
        """The socket that it is relayed to."""
        self.has_ended = False
        """Whether the peer has ended its direction."""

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
        data = self.decrypt(b"") if self._incoming.pending else b""
        while not data and not self.has_ended:
            data = self.decrypt(self._read_socket())
        return data

    def sendall(self, data: bytes) -> None:
        """Send all of `data`."""
        self.sock.sendall(self.encrypt(data))

    def encrypt(self, data: bytes) -> bytes:
        """Return the records that carry `data`."""
        with self._lock:
            self._tls.write(data)
            return self._outgoing.read()

    def abort(self) -> None:
        """End both directions, which wakes every thread that waits for them. Thread-safe."""
        for sock in filter(None, (self.sock, self.plain)):
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)

    def relay(self, plain: socket.socket) -> None:
        """Copy in both directions until either peer has gone. The caller closes the sockets afterwards."""
        self.plain = plain
        inbound = threading.Thread(target=self._copy_to, args=(plain,), daemon=True)
        inbound.start()
        with suppress(OSError):
            with suppress(ConnectionResetError):  # it closed with input unread, which ends its output too
                while data := plain.recv(CHUNK_BYTES):
                    self.sendall(data)
            self.sock.sendall(self.close_notify())
            poller = select.poll()
            poller.register(plain, select.POLLHUP)
            poller.poll()
        self.abort()
        inbound.join()

    def _copy_to(self, plain: socket.socket) -> None:
        with suppress(OSError):
            while data := self.receive():
                with suppress(ConnectionError):  # nobody reads any more: discard the rest
                    plain.sendall(data)
            plain.shutdown(socket.SHUT_WR)
            self.sock.recv(1)  # returns when the peer closes the connection for good
        self.abort()

    def close_notify(self) -> bytes:
        """Return the records that end this direction."""
        with self._lock:
            with suppress(ssl.SSLWantReadError):  # the peer's direction is still open
                self._tls.unwrap()
            return self._outgoing.read()

    def _read_socket(self) -> bytes:
        if not (records := self.sock.recv(CHUNK_BYTES)):
            raise ConnectionResetError("the connection was closed")
        return records

    def decrypt(self, records: bytes) -> bytes:
        """Decrypt all complete records. OpenSSL fails if one is still unread when this end is closed."""
        parts = []
        with self._lock, suppress(ssl.SSLWantReadError):
            self._incoming.write(records)
            with suppress(ssl.SSLZeroReturnError):
                while part := self._tls.read(1 << 14):
                    parts.append(part)
            self.has_ended = True
        return b"".join(parts)
