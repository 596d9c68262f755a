"""Links and leaders that are slower than the session's timeouts."""

import asyncio

import pytest

from swarmpy.adapters.clock import SystemEntropy
from swarmpy.adapters.wire import TransportSettings
from swarmpy.agent.session import MAX_MISSED_HEARTBEATS, Session
from swarmpy.model import messages as m
from swarmpy.model.objects import NodeDescription
from swarmpy.ports import TransportError
from tests.adapters.wire.conftest import NodeFactory

HEARTBEAT = 0.02


async def test_agent_waits_for_partly_received_message(town: NodeFactory, relays) -> None:
    """Otherwise it would switch leaders and restart the transfer indefinitely."""
    server = await town.server()
    relay, address = await relays(server)
    sessions = 0

    async def serve(channel, hello):
        nonlocal sessions
        sessions += 1
        await channel.send(m.to_body(m.Welcome(heartbeat_seconds=HEARTBEAT, node_role="worker", managers=())))
        await channel.send(m.to_body(m.Assignments(seq=1, full=True, tasks=(), removed=("x" * 12_000_000,))))
        while True:
            await channel.recv()
            await channel.send(m.to_body(m.StatusAck(number=0)))

    server.on_channel("session", serve)
    told = asyncio.Event()
    session = Session(
        "w1", town.transport("w1", "worker"), SystemEntropy(), [("m1", address)], str, NodeDescription,
        lambda message: told.set() if isinstance(message, m.Assignments) else None, list,
    )  # fmt: skip
    relay.pause = 0.01  # per 64 KiB: two seconds in total
    assert MAX_MISSED_HEARTBEATS * HEARTBEAT < 1
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(told.wait(), 10)
    assert sessions == 1
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


@pytest.mark.parametrize(("method", "waits"), [("session", True), ("logs.publish", False)])
async def test_only_a_session_waits_to_open_on_a_host_that_answers(town, relays, method, waits) -> None:
    server = await town.server()
    server.on_channel(method, lambda channel, _hello: channel.recv())
    relay, address = await relays(server)
    relay.deafen()  # its kernel still accepts connections and acknowledges data
    opening = asyncio.create_task(town.transport("w1", "worker").open(address, method, {}, timeout=1))
    await asyncio.sleep(1.5)
    relay.resume()
    (result,) = await asyncio.gather(opening, return_exceptions=True)
    assert isinstance(result, TransportError) is not waits


@pytest.mark.parametrize(("method", "waits"), [("session", True), ("logs.publish", False)])
async def test_only_a_session_outlasts_pings_that_the_kernel_acknowledges(
    town, relays, method, waits
) -> None:
    server = await town.server(settings=TransportSettings(heartbeat=60))
    server.on_channel(method, lambda channel, _hello: channel.recv())
    relay, address = await relays(server)
    client = town.transport("w1", "worker", settings=TransportSettings(heartbeat=1))
    channel = await client.open(address, method, {})
    relay.deafen()
    await asyncio.sleep(2.7)
    assert channel.closed is not waits
    relay.resume()
