"""Successful calls and channels between two nodes."""

import asyncio

import pytest

from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of


async def test_call_carries_bodies_and_names_the_caller(town: NodeFactory) -> None:
    server = await town.server("m1")
    seen = []

    async def status(peer, body):
        seen.append(peer)
        return {"echo": body}

    server.on_call("control.submit", status)
    client = town.transport("m2")
    body = {"text": "ä", "bytes": b"\x00\xff", "n": [1, -2, 2**63], "none": None, "d": {"x": 1.5}}
    assert await client.call(address_of(server), "control.submit", body) == {"echo": body}
    assert (seen[0].node_id, seen[0].role, seen[0].cluster_id) == ("m2", "manager", "c1uster")


async def test_calls_share_a_connection(town: NodeFactory) -> None:
    server = await town.server("m1")
    seen = []
    connections = set()

    async def ping(peer, body):
        seen.append(peer.address)
        connections.update(server._server.busy_connections)
        return {}

    server.on_call("ping", ping)
    client = town.transport("w1", "worker")
    for _ in range(5):
        await client.call(address_of(server), "ping", {})
    assert len(connections) == 1
    assert seen == ["127.0.0.1"] * 5, "an address has no port: it is where the peer is, not this connection"


async def test_probe_call_opens_new_connection(town: NodeFactory) -> None:
    """A firewall that blocks new connections leaves established ones working."""
    server, client = await town.server("m1"), town.transport("m2")
    connections = []

    async def probe(peer, body):
        connections.extend(server._server.busy_connections)
        return {}

    server.on_call("node.probe", probe)
    await client.call(address_of(server), "node.probe", {})
    await client.call(address_of(server), "node.probe", {})
    assert len(set(connections)) == 2


async def test_handler_error_arrives_intact(town: NodeFactory) -> None:
    server = await town.server()

    async def ping(peer, body):
        raise RemoteError("NotFound", "no such thing", {"name": "x"})

    server.on_call("ping", ping)
    with pytest.raises(RemoteError) as caught:
        await town.transport("m2").call(address_of(server), "ping", {})
    assert (caught.value.code, caught.value.message) == ("NotFound", "no such thing")
    assert caught.value.data == {"name": "x"}


async def test_channel_carries_both_ways_in_order(town: NodeFactory) -> None:
    server = await town.server()

    async def session(channel, hello):
        assert hello == {"node_id": "w1"}
        while True:
            body = await channel.recv()
            await channel.send({"n": body["n"] + 1})

    server.on_channel("session", session)
    client = town.transport("w1", "worker")
    channel = await client.open(address_of(server), "session", {"node_id": "w1"})
    assert channel.peer.node_id == "m1"
    for n in range(200):
        await channel.send({"n": n})
    assert [(await channel.recv())["n"] for _ in range(200)] == list(range(1, 201))
    await channel.close()
    with pytest.raises(TransportError):
        await channel.recv()
    with pytest.raises(TransportError):
        await channel.send({})


async def test_messages_sent_before_close_are_received(town: NodeFactory) -> None:
    server = await town.server()

    async def session(channel, hello):
        for n in range(10):
            await channel.send({"n": n})

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker").open(address_of(server), "session", {})
    await asyncio.sleep(0.05)
    assert [(await channel.recv())["n"] for _ in range(10)] == list(range(10))
    with pytest.raises(TransportError, match="closed the channel"):
        await channel.recv()


async def test_channel_rejected_by_handler(town: NodeFactory) -> None:
    server = await town.server()

    async def session(channel, hello):
        raise RemoteError("Unavailable", "not the leader", {"leader": "m9"})

    server.on_channel("session", session)
    with pytest.raises(RemoteError, match="not the leader") as caught:
        await town.transport("w1", "worker").open(address_of(server), "session", {})
    assert caught.value.data == {"leader": "m9"}


async def test_channel_rejected_after_use_reports_reason(town: NodeFactory) -> None:
    server = await town.server()

    async def session(channel, hello):
        await channel.recv()
        raise RemoteError("FailedPrecondition", "the node was removed")

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker").open(address_of(server), "session", {})
    await channel.send({})
    with pytest.raises(TransportError, match="the node was removed") as caught:
        await channel.recv()
    assert isinstance(caught.value, RemoteError)
    assert caught.value.code == "FailedPrecondition"
