"""Engine pass-through: streams, uploads, upgrades and half-closed connections."""

import asyncio
import json
import os
import socket
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.api.proxy import passthrough
from swarmpy.api.proxy.passthrough import ConnectionRouter, is_cluster_request, with_connection_close
from swarmpy.api.server import AddressInUseError, ApiServer, engine_path
from tests.api.conftest import Rig
from tests.api.fakes import FakeClock, FakeEntropy, FakeLocal
from tests.features.rules import RULES


async def connect(rig: Rig) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
    return await asyncio.open_unix_connection(str(rig.socket))


async def test_plain_requests_pass(rig: Rig) -> None:
    assert await rig.call("GET", "/v1.41/containers/json") == (200, [{"Id": "c1"}])
    assert await rig.call("GET", "/version") == (
        200, {"ApiVersion": "1.41", "MinAPIVersion": "1.12", "Version": "20.10.24"},
    )  # fmt: skip
    assert await rig.call("GET", "/v1.41/distribution/nginx/json") == (404, {"message": "manifest unknown"})


async def test_headers_pass(rig: Rig) -> None:
    _, seen = await rig.call("POST", "/images/create?fromImage=x", headers={"X-Registry-Auth": "abc"})
    assert seen == {"X": ["X-Registry-Auth: abc"]}


async def test_large_head_reaches_engine(rig: Rig) -> None:
    """`docker build` sends the credentials for every registry in a header."""
    sent = {"X-Registry-Config": "a" * 300_000}
    assert await rig.call("POST", "/images/create", headers=sent) == (
        200,
        {"X": [f"X-Registry-Config: {'a' * 300_000}"]},
    )


@pytest.mark.parametrize(
    "path", ["info", "services", "containers/c1/json", "networks", "version", "networks/prune"]
)
async def test_absolute_url_is_routed_by_path(rig: Rig, path: str) -> None:
    """Clients that are configured for a proxy send absolute URLs."""
    method = "POST" if path == "networks/prune" else "GET"
    reader, writer = await connect(rig)
    writer.write(
        f"{method} http://docker/v1.41/{path} HTTP/1.1\r\nHost: d\r\nContent-Length: 0\r\n\r\n".encode()
    )
    assert b" 200 " in await reader.readline()
    writer.close()


async def test_one_client_mixes_cluster_and_engine_requests(rig: Rig) -> None:
    for _ in range(3):
        assert (await rig.call("GET", "/containers/json"))[0] == 200
        assert (await rig.call("GET", "/nodes"))[0] == 200


async def test_local_networks_are_created_by_engine(rig: Rig) -> None:
    body = {"Name": "n", "Driver": "bridge"}
    assert await rig.call("POST", "/v1.41/networks/create", body) == (201, {"Id": "n1"})
    assert json.loads(rig.engine.bodies[-1]) == body
    assert rig.engine.heads[-1].startswith("POST /v1.41/networks/create ")


async def test_upgrade_is_a_duplex_tunnel_with_half_close(rig: Rig) -> None:
    reader, writer = await connect(rig)
    writer.write(
        b"POST /v1.41/containers/c1/attach?stream=1 HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\n"
        b"Upgrade: tcp\r\nContent-Length: 0\r\n\r\n"
    )
    head = await reader.readuntil(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 101 UPGRADED")
    writer.write(b"hello")
    assert await reader.readexactly(5) == b"HELLO"
    writer.write_eof()
    assert await reader.read() == b"the end"
    writer.close()


async def test_tunnel_applies_backpressure_both_ways(rig: Rig) -> None:
    reader, writer = await connect(rig)
    writer.write(
        b"POST /containers/c1/attach HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n"
    )
    await reader.readuntil(b"\r\n\r\n")
    size = 8 * 2**20

    async def send() -> None:
        for _ in range(size // 65536):
            writer.write(b"x" * 65536)
            await writer.drain()
        writer.write_eof()

    sender = asyncio.create_task(send())
    assert len(await reader.read(-1)) == size + len(b"the end")
    await sender
    writer.close()


async def test_upload_is_streamed(rig: Rig) -> None:
    reader, writer = await connect(rig)
    writer.write(b"POST /images/load HTTP/1.1\r\nHost: d\r\nContent-Length: 3000000\r\n\r\n")
    for _ in range(30):
        writer.write(b"y" * 100_000)
        await writer.drain()
    assert (await reader.read()).endswith(b'{"size": 3000000}')
    writer.close()


async def test_stream_is_flushed_at_once(rig: Rig) -> None:
    reader, writer = await connect(rig)
    writer.write(b"POST /containers/c1/wait HTTP/1.1\r\nHost: d\r\n\r\n")
    assert b"200 OK" in await reader.readuntil(b"\r\n\r\n")
    await rig.engine.events.put(b"")
    assert await reader.readuntil(b"one\n\r\n")
    await rig.engine.events.put(b"")
    assert (await reader.read()).endswith(b"two\n\r\n0\r\n\r\n")
    writer.close()


async def test_missing_engine_returns_error(rig: Rig) -> None:
    await rig.engine.stop()
    status, body = await rig.call("GET", "/containers/json")
    assert status == 503
    assert body["message"].startswith("the Docker Engine on this node is not responding")
    status, body = await rig.call("GET", "/info")
    assert status == 200
    assert body["Swarm"]["LocalNodeState"] == "active"
    assert "is not responding" in body["Warnings"][0]
    async with rig.session.head("http://docker/_ping") as reply:
        assert (reply.status, reply.headers["Api-Version"]) == (200, "1.44")


async def test_malformed_and_oversized_heads_are_rejected(rig: Rig) -> None:
    for data, status in (
        (b"what is this\r\n\r\n", b"400"),
        (b"GET /x HTTP/1.1\r\n" + b"A: b\r\n" * 200_000, b"431"),
    ):
        reader, writer = await connect(rig)
        writer.write(data)
        assert (await reader.readline()).split()[1] == status
        writer.close()


async def test_socket_mode_stale_socket_and_second_server(rig: Rig) -> None:
    assert stat.S_IMODE(os.stat(rig.socket).st_mode) == 0o660
    other = ApiServer(
        FakeLocal(None), "unix:///nowhere", clock=FakeClock(), entropy=FakeEntropy(), rules=lambda: RULES
    )
    with pytest.raises(AddressInUseError, match="another server is listening"):
        await other.start(rig.socket)
    stale = rig.socket.with_name("stale.sock")
    import socket

    with socket.socket(socket.AF_UNIX) as left:
        left.bind(str(stale))
    await other.start(stale)
    await other.stop()
    assert not stale.exists()


def test_engine_addresses() -> None:
    assert engine_path("unix:///run/docker.sock") == "/run/docker.sock"
    with pytest.raises(ValueError, match="unix:///PATH"):
        engine_path("tcp://x:1")


@pytest.mark.parametrize(
    ("method", "path", "ours"),
    [
        ("GET", "/v1.41/services", True), ("GET", "/services?x=/containers", True), ("HEAD", "/_ping", True),
        ("GET", "/v1.41/containers/json", True), ("GET", "/containers/x/logs", False), ("POST", "/containers/services/start", False),
        ("GET", "/v1.41/containers/services/json", True), ("POST", "/containers/create", True), ("GET", "/version", False),
        ("POST", "/v1.41/networks/create", True), ("GET", "/networks", True), ("GET", "/v1.41/events", True),
        ("GET", "/v1.41/networks/x", True), ("DELETE", "/networks/x", True), ("POST", "/networks/prune", True),
        ("POST", "/networks/x/connect", True), ("POST", "/networks/x/disconnect", True),
        ("GET", "/servicesx", False), ("GET", "/", False), ("GET", "/swarmpy/v1/status", True),
    ],
)  # fmt: skip
def test_request_routing(method: str, path: str, ours: bool) -> None:
    assert is_cluster_request(method, path) is ours


def test_connection_close_is_added() -> None:
    assert with_connection_close(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: keep-alive\r\n\r\n") == (
        b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n"
    )
    assert with_connection_close(b"GET / HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n") == (
        b"GET / HTTP/1.1\r\nConnection: Upgrade, close\r\nUpgrade: tcp\r\n\r\n"
    )


@given(st.binary(max_size=200))
def test_any_path_is_routed(data: bytes) -> None:
    assert is_cluster_request("GET", data.decode("latin-1")) in {True, False}


@asynccontextmanager
async def router_to(engine: Path, front: Path) -> AsyncIterator[ConnectionRouter]:
    """Run a connection router with only an Engine behind it."""
    door = ConnectionRouter(str(engine), asyncio.Protocol)
    server = await asyncio.get_running_loop().create_unix_server(door, str(front))
    try:
        yield door
    finally:
        server.close()
        await door.close()


async def send_request(front: Path) -> bytes:
    reader, writer = await asyncio.open_unix_connection(str(front))
    try:
        writer.write(b"POST /v1.41/containers/c1/wait HTTP/1.1\r\nHost: d\r\n\r\n")
        return await reader.read()
    finally:
        writer.close()


async def test_hung_engine_returns_error(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passthrough, "ENGINE_IDLE_TIMEOUT", 0.1)
    monkeypatch.setattr(passthrough, "PING_TIMEOUT", 0.1)
    monkeypatch.setattr(passthrough, "LINGER_TIMEOUT", 0.1)
    with socket.socket(socket.AF_UNIX) as hanging:
        hanging.bind(str(tmp_path / "e"))
        hanging.listen()
        async with router_to(tmp_path / "e", tmp_path / "f") as door:
            answer = await asyncio.wait_for(send_request(tmp_path / "f"), 10)
            assert answer.startswith(b"HTTP/1.1 504 ")
            assert json.loads(answer.partition(b"\r\n\r\n")[2])["message"].startswith(
                "the Docker Engine on this node accepts connections but does not respond"
            )
            await asyncio.sleep(0)
            assert not door.connecting


async def test_waits_for_slow_engine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(passthrough, "ENGINE_IDLE_TIMEOUT", 0.05)
    pings: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await reader.readuntil(b"\r\n\r\n")
        if b"/_ping" in head:
            pings.append(head)
        else:
            while len(pings) < 3:
                await asyncio.sleep(0.01)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\nOK")
        await writer.drain()
        writer.close()

    server = await asyncio.start_unix_server(serve, str(tmp_path / "e"))
    async with server, router_to(tmp_path / "e", tmp_path / "f"):
        answer = await asyncio.wait_for(send_request(tmp_path / "f"), 10)
    assert answer.startswith(b"HTTP/1.1 200 OK")
    assert answer.endswith(b"OK")


@pytest.mark.parametrize("first", ["client", "engine"])
async def test_upgraded_connection_is_cleaned_up(tmp_path: Path, first: str) -> None:
    """`docker exec` and `docker attach` use upgraded connections, whose ends half-close in either order."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nhello")
        if first == "client":
            await reader.read()
            writer.write(b" and goodbye")
        writer.close()

    server = await asyncio.start_unix_server(serve, str(tmp_path / "e"))
    async with server, router_to(tmp_path / "e", tmp_path / "f") as door:
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "f"))
        writer.write(b"POST /exec/x/start HTTP/1.1\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
        if first == "client":
            writer.write_eof()
        assert (await reader.read()).endswith(b"hello" if first == "engine" else b"hello and goodbye")
        writer.close()
        async with asyncio.timeout(5):
            while door.transports:
                await asyncio.sleep(0.01)


async def test_client_reads_error_for_rejected_upload(tmp_path: Path) -> None:
    """Like Go's server, the Engine responds, half-closes and keeps reading for 0.5 s."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 500 Sorry\r\nConnection: close\r\nContent-Length: 4\r\n\r\nfull")
        writer.write_eof()
        await reader.read()
        writer.close()

    server = await asyncio.start_unix_server(serve, str(tmp_path / "e"))
    async with server, router_to(tmp_path / "e", tmp_path / "f") as door:
        reader, writer = await asyncio.open_unix_connection(str(tmp_path / "f"))
        writer.write(b"POST /images/load HTTP/1.1\r\nContent-Length: 1000000\r\n\r\n")
        assert (await reader.read()).endswith(b"full")
        for _ in range(5):
            writer.write(b"x" * 1000)
            await writer.drain()
            await asyncio.sleep(0.02)
        writer.close()
        async with asyncio.timeout(5):
            while door.transports:
                await asyncio.sleep(0.01)
