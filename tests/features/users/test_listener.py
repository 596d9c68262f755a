"""Authentication, revocation and limits of the TLS listener."""

import asyncio
import socket
import ssl
from contextlib import AsyncExitStack
from dataclasses import replace

import pytest

from swarmpy.features.users.api.acceptor import Acceptor, listen
from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.model.errors import Unavailable
from swarmpy.model.specs import SECOND
from swarmpy.state.serialization import save
from tests.api.conftest import LOOPBACK
from tests.features.users.conftest import LISTENER, USERS, Remote, eventually, free_port, head, read_to_end


def limits(**changes: float) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("rig", [replace(LOOPBACK, **changes)], indirect=True, ids=[""])


def forged(token: str) -> str:
    return token[:-40] + "f" * 40


async def test_only_a_valid_token_is_served(remote: Remote, caplog: pytest.LogCaptureFixture) -> None:
    token = await remote.user()
    assert (await remote.get("/services", token))[0] == 200
    for path in ("/_ping", "/services", "/version", "/metrics"):
        assert [(await remote.get(path, bad))[0] for bad in ("", forged(token))] == [401, 401]
    assert "login failed: address=127.0.0.1 reason=missing" in caplog.messages
    assert "login failed: address=127.0.0.1 reason=unknown" in caplog.messages
    assert token[-40:] not in caplog.text
    assert token[-40:].encode() not in save(remote.rig.control.current)
    digest = next(iter(remote.rig.control.current.users)).credentials[0].digest
    assert digest not in str(await remote.rig.call("GET", USERS))
    assert (await remote.get("/services", digest))[0] == 401


async def test_failed_logins_are_limited_but_lock_nobody_out(
    remote: Remote, caplog: pytest.LogCaptureFixture
) -> None:
    token = await remote.user()
    assert [(await remote.get("/services", forged(token)))[0] for _ in range(15)] == [401] * 10 + [429] * 5
    assert sum(line.startswith("login failed") for line in caplog.messages) == 10
    assert (await remote.get("/services", token))[0] == 200
    remote.rig.clock.time += 10 * SECOND
    assert (await remote.get("/services", forged(token)))[0] == 401
    assert caplog.messages[-1].endswith("suppressed=5")


@pytest.mark.parametrize(
    "cause",
    ["removed", "rotated", "demoted", "expired", "listener off", "new root", "no leader", "no manager"],
)
async def test_open_streams_end_with_access(remote: Remote, cause: str) -> None:
    rig, token = remote.rig, await remote.user(ExpiresIn=3600 * SECOND)
    async with remote.connect() as (reader, writer):
        writer.write(head("/events", token))
        await reader.readuntil(b"\r\n\r\n")
        await remote.user("other")
        await rig.create()
        await reader.readuntil(b'"web"')  # another user's change has left it open
        match cause:
            case "removed":
                await rig.call("DELETE", f"{USERS}/root")
            case "rotated":
                await rig.call("POST", f"{USERS}/root/rotate", {})
            case "demoted":
                await rig.call("POST", f"{USERS}/root", {"Role": "viewer"})
            case "expired":
                rig.clock.time += 3600 * SECOND
            case "listener off":
                await rig.call("POST", LISTENER, {"Port": 0})
            case "new root":
                await rig.call("POST", LISTENER, {"RotateRoot": True})
            case "no leader":
                rig.control.broken = Unavailable("no leader")
            case "no manager":
                rig.local.become("active")
        assert not (await read_to_end(reader)).endswith(b"\r\n0\r\n\r\n"), "it must not look complete"
    if cause in ("listener off", "no manager"):
        with pytest.raises(ConnectionError):
            await remote.get(USERS, token)
    else:
        assert (await remote.get(USERS, token))[0] == {"demoted": 403, "no leader": 503}.get(cause, 401)


async def test_old_token_works_for_the_grace_period(remote: Remote) -> None:
    old = await remote.user()
    new = (await remote.rig.call("POST", f"{USERS}/root/rotate", {"Grace": 60 * SECOND}))[1]["Token"]
    newest = (await remote.rig.call("POST", f"{USERS}/root/rotate", {"Grace": 600 * SECOND}))[1]["Token"]

    async def statuses() -> list[int]:
        return [(await remote.get("/services", token))[0] for token in (old, new, newest)]

    assert await statuses() == [200, 200, 200]
    remote.rig.clock.time += 60 * SECOND
    assert await statuses() == [401, 200, 200]
    remote.rig.clock.time += 540 * SECOND
    assert await statuses() == [401, 401, 200]


async def test_only_admins_reach_the_engine(remote: Remote) -> None:
    before = len(remote.rig.engine.heads)
    assert (await remote.get("/images/json", await remote.user("v", "viewer")))[0] in (403, 404)
    assert "/images/json" not in str(remote.rig.engine.heads[before:])
    await remote.get("/images/json", await remote.user())
    assert "/images/json" in str(remote.rig.engine.heads[before:])


async def test_each_request_of_a_connection_needs_the_token(remote: Remote) -> None:
    token = await remote.user("v", "viewer")
    async with remote.connect() as (reader, writer):
        for presented, status in ((token, b"200"), (token, b"200"), ("", b"401")):
            writer.write(head("/_ping", presented, "HEAD"))
            assert (await reader.readuntil(b"\r\n\r\n")).split()[1] == status


async def test_large_heads_and_bodies_are_refused(remote: Remote) -> None:
    token = await remote.user()
    async with remote.connect() as (reader, writer):
        writer.write(head("/services", token, extra=f"X: {'x' * LOOPBACK.max_head}\r\n"))
        assert b" 431 " in await reader.readline()
    async with remote.connect() as (reader, writer):
        writer.write(
            head("/services/create", token, "POST", f"Content-Length: {3 << 20}\r\n") + bytes(3 << 20)
        )
        assert b" 413 " in await reader.readline()


@limits(login_seconds=0.2)
async def test_a_client_that_does_not_log_in_is_dropped(remote: Remote) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", remote.port)
    assert await read_to_end(reader) == b""
    writer.close()


@limits(idle_seconds=0.2)
async def test_idle_connections_and_stalled_bodies_are_closed(remote: Remote) -> None:
    requests = [
        head("/_ping", await remote.user("v", "viewer")),
        head("/services/create", await remote.user(), "POST", "Content-Length: 9\r\n") + b"{",
    ]
    for request, answer in zip(requests, (b"HTTP/1.1 200", b""), strict=True):
        async with remote.connect() as (reader, writer):
            writer.write(request)
            assert (await read_to_end(reader))[:12] == answer


@limits(max_anonymous=4, login_seconds=600)
async def test_idle_clients_displace_only_each_other(remote: Remote) -> None:
    token = await remote.user()
    async with remote.connect() as (reader, writer), AsyncExitStack() as stack:
        idle = [await stack.enter_async_context(remote.connect("127.0.0.2")) for _ in range(8)]
        assert [await read_to_end(one) for one, _ in idle[:5]] == [b""] * 5
        writer.write(head("/services", token))
        assert b" 200 " in await reader.readline()


@limits(max_user_connections=2, max_connections=3)
async def test_connections_are_limited_but_an_admin_gets_in(remote: Remote) -> None:
    first, second = await remote.user("a", "viewer"), await remote.user("b", "viewer")
    statuses = []
    async with AsyncExitStack() as stack:
        for token in (first, first, first, second, second, await remote.user()):
            reader, writer = await stack.enter_async_context(remote.connect())
            writer.write(head("/events", token))
            statuses.append(int((await reader.readline()).split()[1]))
    assert statuses == [200, 200, 503, 200, 503, 200]


async def test_sources_take_turns_for_handshakes() -> None:
    served: list[str] = []
    acceptor = Acceptor(ListenerSettings(), lambda sock, address: (sock.close(), served.append(address)))
    async with AsyncExitStack() as stack:
        listening = stack.enter_context(listen("127.0.0.1", 0))
        for source in ["127.0.0.2"] * 20 + ["127.0.0.3"]:
            stack.enter_context(socket.create_connection(listening.getsockname(), source_address=(source, 0)))
        accepting = asyncio.create_task(acceptor._accept(listening))
        await eventually(lambda: acceptor._count == 21)
        dispatching = asyncio.create_task(acceptor._dispatch())
        await eventually(lambda: len(served) == 21)
        accepting.cancel()
        dispatching.cancel()
        await asyncio.wait({accepting, dispatching})
    assert served.index("127.0.0.3") == 1


async def test_old_tls_versions_are_refused(remote: Remote) -> None:
    context = ssl.create_default_context(cadata=remote.rig.control.current.cluster.api.cert)
    context.maximum_version = ssl.TLSVersion.TLSv1_2
    with pytest.raises(ssl.SSLError, match="PROTOCOL_VERSION"):
        await asyncio.open_connection("127.0.0.1", remote.port, ssl=context)


async def test_a_busy_port_is_reported_and_retried(remote: Remote) -> None:
    token = await remote.user()
    with socket.create_server(("127.0.0.1", 0)) as other:
        remote.port = other.getsockname()[1]
        done = await remote.local("swarm", "update", "--api-port", str(remote.port))
        assert done.code == 1
        assert f"cannot listen on port {remote.port}: Address already in use" in done.err
    assert (await remote.rig.call("GET", LISTENER))[1]["Error"] == ""
    assert (await remote.get("/services", token))[0] == 200


async def test_the_port_conflicts_with_published_ports_and_routes(remote: Remote) -> None:
    rig, published = remote.rig, free_port()

    def publishing(port: int) -> dict:
        return {"Ports": [{"TargetPort": 80, "PublishedPort": port}]}

    await rig.create(EndpointSpec=publishing(published), Labels={"io.swarmpy.routes": "a.test"})
    for port, user in ((published, "published by service web"), (443, "for routes"), (2377, "for managers")):
        status, reply = await rig.call("POST", LISTENER, {"Port": port})
        assert (status, user in reply["message"]) == (400, True), reply
    spec = {
        "Name": "b",
        "TaskTemplate": {"ContainerSpec": {"Image": "b"}},
        "EndpointSpec": publishing(remote.port),
    }
    assert "reserved for the API listener" in (await rig.call("POST", "/services/create", spec))[1]["message"]
    done = await remote.local("swarm", "update", "--route-https-port", str(remote.port))
    assert "which is for the API listener" in done.err
