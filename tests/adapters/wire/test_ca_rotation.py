"""Real TLS while the root CA is replaced: who accepts whom, and which connections are closed."""

import asyncio
import time
from dataclasses import replace

import pytest

from swarmpy.adapters.wire.bootstrap import bootstrap_call, fetch_bundle
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.tls import TlsTransport
from swarmpy.pki import roots
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.identity import IdentityHolder, NodeIdentity
from swarmpy.pki.tokens import make_token
from swarmpy.ports import Body, Channel, Peer, RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of

NEW = CertificateAuthority.create(time.time_ns())


def identity(town: NodeFactory, name: str, phase: int) -> NodeIdentity:
    """Return a manager's identity after `phase` of the three phases."""
    old = town.authority
    bundle = (old.cert_pem if phase < 3 else b"") + (NEW.cert_pem if phase > 0 else b"")
    return replace(town.identity(name, authority=old if phase < 2 else NEW), bundle_pem=bundle)


async def pong(_peer: Peer, _body: Body) -> Body:
    return {"pong": True}


async def echo(channel: Channel, _hello: Body) -> None:
    while True:
        await channel.send(await channel.recv())


async def serve(town: NodeFactory, holder: IdentityHolder, drain: float = 0.0) -> TlsTransport:
    server = TlsTransport(holder, town.clock, settings=TransportSettings(drain_seconds=drain))
    town.wires.append(server)
    server.on_call("ping", pong)
    for method in ("session", "raft", "stream.attach"):
        server.on_channel(method, echo)
    await server.start("127.0.0.1:0")
    return server


async def is_open(channel: Channel) -> bool:
    try:
        await channel.send({"n": 1})
        return await channel.recv() == {"n": 1}
    except TransportError:
        return False


@pytest.mark.parametrize("server_phase", range(4))
async def test_nodes_connect_if_they_are_at_most_one_phase_apart(
    town: NodeFactory, server_phase: int
) -> None:
    address = address_of(await serve(town, IdentityHolder(identity(town, "m1", server_phase))))
    for phase in range(4):
        client = town.transport("m2", identity=identity(town, "m2", phase))
        if abs(phase - server_phase) <= 1:
            assert await client.call(address, "ping", {}) == {"pong": True}
        else:
            with pytest.raises(TransportError):
                await client.call(address, "ping", {})


async def test_inbound_connections_of_the_old_root_are_closed(town: NodeFactory) -> None:
    holder = IdentityHolder(identity(town, "m1", 2))
    server = await serve(town, holder)
    old, new = (town.transport("m2", identity=identity(town, "m2", phase)) for phase in (1, 2))
    stale = [await old.open(address_of(server), name, {}) for name in ("session", "raft", "stream.attach")]
    kept = await new.open(address_of(server), "session", {})
    await old.call(address_of(server), "ping", {})  # leaves a pooled connection

    holder.swap(identity(town, "m1", 3))
    await server.close_untrusted()

    assert [await is_open(channel) for channel in (*stale, kept)] == [False, False, False, True]
    with pytest.raises(TransportError):
        await old.call(address_of(server), "ping", {})


async def test_outbound_channel_to_a_manager_of_the_old_root_is_closed(town: NodeFactory) -> None:
    server = await serve(town, IdentityHolder(identity(town, "m1", 1)))
    holder = IdentityHolder(identity(town, "m2", 2))
    client = await serve(town, holder)
    channel = await client.open(address_of(server), "session", {})
    holder.swap(identity(town, "m2", 3))
    await client.close_untrusted()
    assert not await is_open(channel)


async def test_stream_may_finish_while_new_calls_are_already_refused(town: NodeFactory) -> None:
    holder = IdentityHolder(identity(town, "m1", 2))
    server = await serve(town, holder, drain=600.0)
    old = town.transport("m2", identity=identity(town, "m2", 1))
    stream = await old.open(address_of(server), "stream.attach", {})
    session = await old.open(address_of(server), "session", {})
    await old.call(address_of(server), "ping", {})

    holder.swap(identity(town, "m1", 3))
    with pytest.raises(RemoteError, match="root CA that has been replaced"):
        await old.call(address_of(server), "ping", {})
    closing = asyncio.create_task(server.close_untrusted())
    with pytest.raises(TransportError):
        await session.recv()
    assert await is_open(stream)
    assert not closing.done()
    await stream.close()
    await closing


async def test_token_of_the_old_root_reaches_a_manager_of_the_new_one(town: NodeFactory) -> None:
    old = town.authority

    async def bundle(_peer: Peer, _body: Body) -> Body:
        return {"bundle": old.cert_pem, "next": NEW.cert_pem, "endorsement": roots.endorse(old, NEW.cert_pem)}

    server = await serve(town, IdentityHolder(identity(town, "m1", 2)))
    server.on_call("ca.bundle", bundle)
    server.on_call("join", pong)
    trusted = await fetch_bundle(address_of(server), make_token(old.digest()))
    assert await bootstrap_call(address_of(server), trusted, "join", {}) == {"pong": True}
