"""A link so slow that one message takes longer than the leader's heartbeat timeout."""

from __future__ import annotations

import asyncio

from swarmpy.adapters.clock import SystemEntropy
from swarmpy.agent.session import MAX_MISSED_HEARTBEATS, Session
from swarmpy.model import messages as m
from swarmpy.model.objects import NodeDescription
from tests.adapters.wire.conftest import NodeFactory

HEARTBEAT = 0.2


async def test_agent_waits_for_partly_received_message(town: NodeFactory, relays) -> None:
    """Otherwise it would switch leaders after three seconds and restart the transfer indefinitely."""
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
