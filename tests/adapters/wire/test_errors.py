"""Client and server failures, and their error messages."""

import asyncio
import contextlib
import logging
import socket
import time

import pytest

from swarmpy.adapters.wire import TlsTransport, TransportSettings, bootstrap_call, codec, dialer, fetch_bundle
from swarmpy.model.errors import NotFound
from swarmpy.pki.ca import DAY, CertificateAuthority, digest
from swarmpy.pki.errors import TokenError, WrongClusterError
from swarmpy.pki.identity import IdentityHolder, bootstrap_context
from swarmpy.pki.tokens import make_token
from swarmpy.ports import (
    AmbiguousError,
    NoQuorumError,
    NotLeaderError,
    RemoteError,
    TransportError,
    UntrustedPeerError,
)
from tests.adapters.wire.conftest import NodeFactory, address_of
from tests.plugins.event_loops import virtual_now


async def ping(peer, body):
    return {}


@pytest.mark.parametrize(
    "address",
    [
        *("", "host", "host:", ":2377", "host:x", "host:99999", "1.2.3.4:0", "::1:2377", "a b:1", "[::1]"),
        *("host:-1", "host:²", "h/x:1", "u@h:1", "h?:1", "h#:1"),
    ],
)
async def test_malformed_addresses(town: NodeFactory, address: str) -> None:
    client = town.transport("m2")
    for ask in (client.call(address, "ping", {}), client.open(address, "raft", {})):
        with pytest.raises(TransportError, match=r"address|no such host") as caught:
            await ask
        assert "\n" not in str(caught.value)


async def test_connection_refused(town: NodeFactory) -> None:
    with socket.socket() as bound:
        bound.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{bound.getsockname()[1]}"
        for ask in (
            town.transport("m2").call(address, "ping", {}),
            town.transport("m2").open(address, "raft", {}),
        ):
            with pytest.raises(TransportError, match=f"connection refused by {address}"):
                await ask


async def test_no_such_host(town: NodeFactory) -> None:
    with pytest.raises(TransportError, match="no such host"):
        await town.transport("m2").call("nowhere.invalid:2377", "ping", {})


@pytest.mark.virtual_time
async def test_unresponsive_server_times_out(town: NodeFactory, relays) -> None:
    server = await town.server()
    relay, address = await relays(server)
    relay.deafen()
    client = town.transport("m2")
    for ask in (client.call(address, "ping", {}, timeout=0.2), client.open(address, "raft", {}, timeout=0.2)):
        started = virtual_now()
        with pytest.raises(TransportError, match=r"did not respond within 0\.2 s"):
            await ask
        assert virtual_now() - started < 1


async def test_slow_handler_times_out_and_transport_still_works(town: NodeFactory) -> None:
    server = await town.server()
    slow = asyncio.Event()

    async def handler(peer, body):
        if body:
            await slow.wait()
        return {}

    server.on_call("ping", handler)
    client = town.transport("m2")
    with pytest.raises(TransportError, match="did not respond"):
        await client.call(address_of(server), "ping", {"slow": True}, timeout=0.1)
    await client.call(address_of(server), "ping", {})
    slow.set()


async def test_a_server_without_tls(town: NodeFactory) -> None:
    async def plain(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.read(10)
        writer.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
        writer.close()

    server = await asyncio.start_server(plain, "127.0.0.1", 0)
    address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
    with pytest.raises(TransportError, match="does not speak TLS"):
        await town.transport("m2").call(address, "ping", {})
    server.close()
    await server.wait_closed()


async def test_dialling_a_worker_as_a_manager_sends_nothing(town: NodeFactory) -> None:
    worker = town.transport("w1", "worker")
    await worker.start("127.0.0.1:0")
    called = []

    async def handler(peer, body):
        called.append(body)
        return {}

    worker.on_call("control.submit", handler)
    with pytest.raises(TransportError, match="node w1 is a worker, not a manager"):
        await town.transport("m2").call(address_of(worker), "control.submit", {"secret": 1})
    assert called == []


async def test_dialling_another_cluster(town: NodeFactory) -> None:
    foreign = CertificateAuthority.create(time.time_ns())
    same_ca = TlsTransport(IdentityHolder(town.identity("m1", cluster="c2")), town.clock)
    other_ca = TlsTransport(IdentityHolder(town.identity_of(foreign)), town.clock)
    town.wires += [same_ca, other_ca]
    for server, reason in ((same_ca, "belongs to cluster c2"), (other_ca, "self.signed|unable to get")):
        await server.start("127.0.0.1:0")
        with pytest.raises(UntrustedPeerError, match=f"not a manager of this cluster: .*({reason})"):
            await town.transport("m2").call(address_of(server), "ping", {})


async def test_own_expired_certificate_is_reported(town: NodeFactory) -> None:
    server = await town.server()
    server.on_call("ping", ping)
    client = town.transport("m2", identity=town.identity("m2", age=91 * DAY))
    with pytest.raises(TransportError, match=r"cannot connect to other nodes.*expired"):
        await client.call(address_of(server), "ping", {})
    with pytest.raises(TransportError, match=r"cannot connect to other nodes.*expired"):
        await client.open(address_of(server), "raft", {})


@pytest.mark.parametrize(("error", "code", "data"), [
    (NotFound("no such node"), "NotFound", {}),
    (NotLeaderError("m7"), "Unavailable", {"reason": "not_leader", "leader": "m7"}),
    (AmbiguousError("lost it"), "Ambiguous", {"reason": "ambiguous"}),
    (NoQuorumError("alone"), "Unavailable", {"reason": "no_quorum"}),
])  # fmt: skip
async def test_expected_exceptions_reach_caller(town: NodeFactory, error, code, data) -> None:
    server = await town.server()

    async def handler(*args):
        raise error

    server.on_call("ping", handler)
    server.on_channel("session", handler)
    client = town.transport("m2")
    for ask in (client.call(address_of(server), "ping", {}), client.open(address_of(server), "session", {})):
        with pytest.raises(RemoteError) as caught:
            await ask
        assert (caught.value.code, caught.value.message) == (code, str(error))
        assert caught.value.data == data


async def test_unexpected_exceptions_are_not_leaked(town: NodeFactory, caplog) -> None:
    server = await town.server()

    async def handler(*args):
        raise KeyError("secret-path")

    async def bad_reply(peer, body):
        return {"x": object()}

    server.on_call("ping", handler)
    server.on_call("cluster.managers", bad_reply)
    server.on_channel("session", handler)
    client = town.transport("m2")
    with caplog.at_level(logging.ERROR):
        for ask in (client.call(address_of(server), "ping", {}), client.call(address_of(server), "cluster.managers", {}),
                    client.open(address_of(server), "session", {})):  # fmt: skip
            with pytest.raises(RemoteError, match="internal error") as caught:
                await ask
            assert caught.value.code == "Internal"
            assert "secret" not in str(caught.value)
    assert "secret-path" in caplog.text


async def test_a_method_without_handler(town: NodeFactory) -> None:
    server = await town.server()
    client = town.transport("m2")
    for ask in (client.call(address_of(server), "ping", {}), client.open(address_of(server), "session", {})):
        with pytest.raises(RemoteError, match="does not serve") as caught:
            await ask
        assert caught.value.code == "Unavailable"
    for wrong in ("nothing", "raft"):
        with pytest.raises(ValueError, match="table"):
            server.on_call(wrong, ping)
        with pytest.raises(ValueError, match="table"):
            await client.call(address_of(server), wrong, {})


async def test_listen_errors(town: NodeFactory) -> None:
    server = await town.server()
    for listen, reason in (
        (address_of(server), "the port is in use"),
        ("203.0.113.7:0", "no interface on this host"),
        ("nowhere.invalid:1", "no such host"),
        ("2377", "invalid address"),
    ):
        with pytest.raises(TransportError, match=reason):
            await town.transport("m3").start(listen)
    with pytest.raises(TransportError, match="already listening"):
        await server.start("127.0.0.1:0")


@pytest.mark.parametrize("listen", ["localhost:0", "[::1]:0", "0.0.0.0:0", ":0"])
async def test_listen_address_forms(town: NodeFactory, listen: str) -> None:
    server = town.transport("m1")
    await server.start(listen)
    server.on_call("ping", ping)
    host = "[::1]" if "::" in listen else "127.0.0.1"
    await town.transport("m2").call(f"{host}:{server.port}", "ping", {})


async def test_port_is_reusable_immediately(town: NodeFactory) -> None:
    server = await town.server("m1")
    server.on_call("ping", ping)
    client = town.transport("m2")
    await client.call(address_of(server), "ping", {})
    address = address_of(server)
    await server.stop()
    again = town.transport("m1")
    await again.start(address)
    again.on_call("ping", ping)
    await client.call(address, "ping", {})


async def test_bootstrap_without_certificate(town: NodeFactory) -> None:
    server = await town.server()
    root = town.authority.cert_pem
    asked = []

    async def bundle(peer, body):
        assert peer.role == "none"
        return {"bundle": root}

    async def join(peer, body):
        asked.append((peer.node_id, body))
        return {"node_id": "n9"}

    server.on_call("ca.bundle", bundle)
    server.on_call("join", join)
    token = make_token(digest(root))
    fetched = await fetch_bundle(address_of(server), token)
    assert fetched == root
    assert await bootstrap_call(address_of(server), fetched, "join", {"token": token}) == {"node_id": "n9"}
    assert asked == [("", {"token": token})]
    with pytest.raises(WrongClusterError, match="another cluster"):
        await fetch_bundle(address_of(server), make_token(bytes(32)))
    with pytest.raises(TokenError, match="invalid join token"):
        await fetch_bundle(address_of(server), "SWMTKN-1-x")
    with pytest.raises(TransportError, match="connection refused by"):
        await fetch_bundle("127.0.0.1:1", token)
    foreign = CertificateAuthority.create(time.time_ns()).cert_pem
    with pytest.raises(TransportError, match="not a manager of this cluster"):
        await bootstrap_call(address_of(server), foreign, "join", {"token": token})
    with pytest.raises(RemoteError, match="requires a certificate"):
        await bootstrap_call(address_of(server), fetched, "ping", {})
    worker = town.transport("w1", "worker")
    await worker.start("127.0.0.1:0")
    with pytest.raises(TransportError, match="is a worker"):
        await bootstrap_call(address_of(worker), fetched, "join", {"token": token})
    assert len(asked) == 1


@pytest.mark.virtual_time
async def test_unauthenticated_connections_are_limited_and_expire(town: NodeFactory) -> None:
    settings = TransportSettings(max_anonymous=3, anonymous_seconds=0.5)
    server = await town.server(settings=settings)
    server.on_call("ping", ping)
    context = bootstrap_context(town.authority.cert_pem)
    idle = [await asyncio.open_connection("127.0.0.1", server.port, ssl=context) for _ in range(3)]
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
    writers = [writer, *(pair[1] for pair in idle)]
    with contextlib.suppress(ConnectionError):
        assert await asyncio.wait_for(reader.read(), 1) == b""
    # They do not block nodes that have a certificate.
    await town.transport("m2").call(address_of(server), "ping", {})
    started = virtual_now()
    for quiet, _ in idle:
        with contextlib.suppress(ConnectionError):
            assert await asyncio.wait_for(quiet.read(), 2) == b""
    assert virtual_now() - started < 1
    for writer in writers:
        writer.transport.abort()


async def test_stalled_handshake_times_out(town: NodeFactory) -> None:
    settings = TransportSettings(max_handshakes=2, handshake_seconds=0.3)
    server = await town.server(settings=settings)
    server.on_call("ping", ping)
    quiet = [await asyncio.open_connection("127.0.0.1", server.port) for _ in range(2)]
    for reader, writer in quiet:
        assert await asyncio.wait_for(reader.read(), 2) == b""
        writer.transport.abort()
    await town.transport("m2").call(address_of(server), "ping", {})


async def test_stalled_body_is_rejected(town: NodeFactory) -> None:
    server = await town.server(settings=TransportSettings(body_seconds=0.2))
    server.on_call("ping", ping)
    context = IdentityHolder(town.identity("m2")).client_context()
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, ssl=context)
    writer.write(b"POST /rpc/ping HTTP/1.1\r\nHost: x\r\nContent-Length: 100\r\n\r\nabc")
    answer = await asyncio.wait_for(reader.readuntil(b"\r\n"), 2)
    assert b"400" in answer
    writer.transport.abort()


async def test_compressed_bodies_are_not_decompressed(town: NodeFactory) -> None:
    import zlib

    server = await town.server()
    server.on_call("ping", ping)
    context = IdentityHolder(town.identity("m2")).client_context()
    data = zlib.compress(codec.pack({"x": bytes(500)}))
    async with (
        dialer.new_session(TransportSettings()) as session,
        session.post(f"https://{address_of(server)}/rpc/ping", data=data, ssl=context,
                     headers={"Content-Encoding": "deflate"}) as response,
    ):  # fmt: skip
        error = codec.error_from_body(codec.unpack_body(await response.read()))
    assert error.data == {"reason": "bad_request"}


async def test_reply_above_size_limit(town: NodeFactory, caplog) -> None:
    server = await town.server()

    async def handler(peer, body):
        return {"x": bytes(5000)}

    server.on_call("ping", handler)
    with caplog.at_level(logging.ERROR), pytest.raises(RemoteError, match="too large to send"):
        await town.transport("m2").call(address_of(server), "ping", {})
