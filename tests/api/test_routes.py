"""Request routing and `Expect: 100-continue`."""

import asyncio
import json

import pytest

from tests.api.conftest import SPEC, Rig


@pytest.mark.parametrize(
    ("method", "path", "status", "said"),
    [
        ("GET", "/services/web", 200, "web"),
        ("GET", "/v1.41/services/web", 200, "web"),
        ("GET", "/v1.41/services/w%65b", 200, "web"),
        ("GET", "/services/a%2Fb", 404, "service a/b not found"),
        ("GET", "/services/create", 404, "service create not found"),
        ("PUT", "/services/web", 405, "method PUT is not allowed for this path"),
        ("GET", "/services/", 404, "page not found"),
        ("GET", "/services/web/update/more", 404, "page not found"),
        ("GET", "/v1.41/swarm/nothing", 404, "page not found"),
    ],
)
async def test_paths(rig: Rig, method: str, path: str, status: int, said: str) -> None:
    await rig.create()
    reader, writer = await asyncio.open_unix_connection(str(rig.socket))
    writer.write(f"{method} {path} HTTP/1.1\r\nHost: d\r\n\r\n".encode())
    head, _, body = (await asyncio.wait_for(reader.read(), 5)).partition(b"\r\n\r\n")
    writer.close()
    answer = json.loads(body)
    assert (int(head.split()[1]), answer.get("message") or answer["Spec"]["Name"]) == (status, said)


async def test_expect_100_continue(rig: Rig) -> None:
    """curl sends this header for large bodies."""
    body = json.dumps(SPEC).encode()
    reader, writer = await asyncio.open_unix_connection(str(rig.socket))
    writer.write(
        b"POST /services/create HTTP/1.1\r\nHost: d\r\nContent-Type: application/json\r\n"
        b"Expect: 100-continue\r\nContent-Length: %d\r\n\r\n" % len(body)
    )
    assert await asyncio.wait_for(reader.readuntil(b"\r\n\r\n"), 5) == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(body)
    assert (await asyncio.wait_for(reader.read(), 5)).startswith(b"HTTP/1.1 201 ")
    writer.close()
