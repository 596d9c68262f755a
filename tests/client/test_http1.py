"""The CLI's HTTP client: message framing, and responses that are malformed or cut short."""

import socket
from collections.abc import Iterator
from io import BytesIO

import pytest

from swarmpy.client.http1 import MAX_HEADERS, MAX_LINE_BYTES, ProtocolError, Response, send_request

OK = b"HTTP/1.1 200 OK\r\n"
SIZED = OK + b"content-LENGTH: 5\r\n\r\nhello"
CHUNKED = OK + b"Transfer-Encoding: chunked\r\n\r\n2;name=value\r\nhe\r\n3\r\nllo\r\n0\r\n"


def read(data: bytes, method: str = "GET") -> bytes:
    return Response(BytesIO(data), method).read()


def sent(target: str, headers: dict[str, str], body: bytes | Iterator[bytes] = b"") -> bytes:
    ours, theirs = socket.socketpair()
    with ours, theirs:
        send_request(ours, "POST", target, headers, body)
        return theirs.recv(4096)


@pytest.mark.parametrize("data", [SIZED + b"more", CHUNKED + b"\r\n", b"HTTP/1.0 200\r\n\r\nhello"])
def test_body_framing(data: bytes) -> None:
    assert read(data) == b"hello"


def test_responses_without_a_body() -> None:
    assert read(SIZED, "HEAD") == read(b"HTTP/1.1 204 No Content\r\n\r\nmore") == b""


@pytest.mark.parametrize("data", [SIZED, CHUNKED])
def test_every_truncation_is_an_error(data: bytes) -> None:
    for length in range(len(data)):
        with pytest.raises(ProtocolError):
            read(data[:length])


@pytest.mark.parametrize(
    "data",
    [
        b"SSH-2.0-OpenSSH\r\n\r\n",
        OK + b"Content-Length: -1\r\n\r\n",
        OK + b"A: b\r\n" * MAX_HEADERS + b"\r\n",
        OK + b"A: " + b"b" * MAX_LINE_BYTES + b"\r\n\r\n",
        CHUNKED.replace(b"llo", b"llo!"),
        CHUNKED.replace(b"\n3", b"\nthree"),
    ],
    ids=["status", "length", "many headers", "long header", "long chunk", "chunk size"],
)
def test_malformed_response(data: bytes) -> None:
    with pytest.raises(ProtocolError):
        read(data)


def test_request_framing() -> None:
    head = b"POST /a HTTP/1.1\r\nHost: swarmpy\r\nConnection: close\r\n"
    assert sent("/a", {"B": "c"}) == head + b"B: c\r\nContent-Length: 0\r\n\r\n"
    chunked = b"Transfer-Encoding: chunked\r\n\r\na\r\n0123456789\r\n0\r\n\r\n"
    assert sent("/a", {}, iter([b"", b"0123456789"])) == head + chunked


@pytest.mark.parametrize(("target", "value"), [("/a b", ""), ("/a\r\n", ""), ("/é", ""), ("/a", "b\r\nC: d")])
def test_text_cannot_change_the_request_head(target: str, value: str) -> None:
    with pytest.raises(ProtocolError):
        sent(target, {"B": value})
