"""A WebSocket handshake keeps the usual spelling of its headers, on which small servers and clients rely."""

import asyncio

from tests.contracts.proxy_site import DEAD
from tests.contracts.route_sites import TIMEOUT, A, root, site

__all__ = ["site"]
pytestmark = root

COMMON = ("Upgrade: websocket", "Sec-WebSocket-Protocol: chat", "Sec-WebSocket-Extensions: x")
REQUEST = (
    *COMMON,
    "Host: a.test",
    "Origin: http://a.test",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
    "Sec-WebSocket-Version: 13",
)
RESPONSE = (*COMMON, "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")


def head(first: str, headers: tuple[str, ...]) -> bytes:
    return "\r\n".join((first, "Connection: Upgrade", *headers, "", "")).encode()


async def test_handshake_keeps_its_spelling_in_both_directions(site):
    received = []

    async def serve(reader, writer):
        received.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(head("HTTP/1.1 101 Switching Protocols", RESPONSE))
        writer.close()

    await site.apply({f"{A},hold-timeout=0s": DEAD})  # without a hold, no health check connects
    (listener := site.socket()).bind(("127.0.0.1", 9))
    async with await asyncio.start_server(serve, sock=listener), asyncio.timeout(TIMEOUT):
        (client := site.socket()).connect(("127.0.0.1", 80))
        reader, writer = await asyncio.open_connection(sock=client)
        writer.write(head("GET /ws HTTP/1.1", REQUEST))
        received.append(await reader.readuntil(b"\r\n\r\n"))
        writer.close()
    for text, expected in zip(received, (REQUEST, RESPONSE), strict=True):
        assert set(expected) <= set(text.decode().splitlines())
        assert b"\r\nConnection: " in text
