"""A minimal HTTP/1.1 client (RFC 9112) for one request on a connected socket.

http.client imports the email and ssl packages, which slows every short command; tests/bench/cli_http.py
measures that. There are no redirects or proxies here, and only `tcp://` reuses a connection.
"""

import json
from collections.abc import Iterator, Mapping
from io import BufferedIOBase
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import socket

    from swarmpy.client.tls_connection import TlsConnection

MAX_LINE_BYTES, MAX_HEADERS = 1 << 16, 100
READ_BYTES = 1 << 16
_TRUNCATED = "the response is incomplete"


class ProtocolError(OSError):
    """The request cannot be written as HTTP, or the response is malformed or incomplete."""


def send_request(
    sock: socket.socket | TlsConnection,
    method: str,
    target: str,
    headers: Mapping[str, str],
    body: bytes | Iterator[bytes] = b"",
) -> None:
    """Send a request. A body that is an iterator is sent in chunked encoding. Raises OSError."""
    lines = [f"{method} {target} HTTP/1.1", "Host: swarmpy"]
    lines += [f"{name}: {value}" for name, value in {"Connection": "close", **headers}.items()]
    if " " in target or not all(line.isascii() and line.isprintable() for line in lines):
        raise ProtocolError("the request's path or headers contain characters that HTTP does not allow")
    if not isinstance(body, bytes):
        lines.append("Transfer-Encoding: chunked")
    elif body or method in ("POST", "PUT"):
        lines.append(f"Content-Length: {len(body)}")
    head = "\r\n".join([*lines, "", ""]).encode()
    if isinstance(body, bytes):
        sock.sendall(head + body)
        return
    sock.sendall(head)
    for chunk in filter(None, body):  # an empty chunk would end the body
        sock.sendall(b"%x\r\n%b\r\n" % (len(chunk), chunk))
    sock.sendall(b"0\r\n\r\n")


class Response:
    """The response to a `method` request. The constructor reads its head. All reads raise OSError."""

    def __init__(self, source: BufferedIOBase, method: str) -> None:
        self._source = source
        if not (line := source.readline(MAX_LINE_BYTES)):
            raise ProtocolError("the connection was closed without a response")
        version, _, rest = line.decode("latin-1").strip().partition(" ")
        status, _, self.reason = rest.partition(" ")
        if not (version.startswith("HTTP/1.") and len(status) == 3 and status.isdecimal()):
            raise ProtocolError(f"the response is not HTTP: {line[:60]!r}")
        self.status = int(status)
        self._headers = self._read_headers()
        self._has_body = method != "HEAD" and self.status not in (204, 304)
        self._is_complete = not self._has_body

    @property
    def is_reusable(self) -> bool:
        """Whether all of the response has been read, and the connection stays open for another request."""
        return self._is_complete and self.header("Connection").lower() != "close"

    def header(self, name: str) -> str:
        """Return a header's value, or ""."""
        return self._headers.get(name.lower().encode(), b"").decode("latin-1")

    def error_message(self, data: bytes) -> str:
        """Extract the message from `data`, the body of an error response."""
        try:
            message = json.loads(data)["message"]
        except ValueError, KeyError, TypeError:
            message = data.decode(errors="replace")
        return str(message).strip() or f"{self.status} {self.reason}"

    def read(self) -> bytes:
        """Return the whole body."""
        return b"".join(self.chunks())

    def chunks(self) -> Iterator[bytes]:
        """Yield the body in non-empty pieces, as they arrive."""
        if not self._has_body:
            return
        if self._headers.get(b"transfer-encoding", b"").lower() == b"chunked":
            while size := _parse_size(self._read_line().partition(b";")[0], 16):
                yield from self._read_exactly(size)
                if self._read_line():
                    raise ProtocolError("a chunk of the response is longer than its declared size")
            self._is_complete = self._source.readline(MAX_LINE_BYTES) == b"\r\n"
        elif (length := self._headers.get(b"content-length")) is not None:
            yield from self._read_exactly(_parse_size(length, 10))
            self._is_complete = True
        else:
            while data := self._source.read1(READ_BYTES):
                yield data

    def _read_headers(self) -> dict[bytes, bytes]:
        headers: dict[bytes, bytes] = {}
        for _ in range(MAX_HEADERS):
            if not (line := self._read_line()):
                return headers
            name, _colon, value = line.partition(b":")
            headers[name.lower()] = value.strip()
        raise ProtocolError("the response has too many headers")

    def _read_line(self) -> bytes:
        line = self._source.readline(MAX_LINE_BYTES)
        if not line.endswith(b"\n"):
            raise ProtocolError(_TRUNCATED if len(line) < MAX_LINE_BYTES else "a response line is too long")
        return line.strip()

    def _read_exactly(self, size: int) -> Iterator[bytes]:
        while size:
            if not (data := self._source.read1(min(size, READ_BYTES))):
                raise ProtocolError(_TRUNCATED)
            size -= len(data)
            yield data


def _parse_size(text: bytes, base: int) -> int:
    try:
        size = int(text, base)
    except ValueError:
        size = -1
    if size < 0:
        raise ProtocolError(f"the response has an invalid length: {text[:20]!r}")
    return size
