"""An agent fails over in time when its manager's host stops responding, over the real transport."""

import asyncio
import random
import socket
import time

import pytest

from swarmpy.agent import session as agent_session
from swarmpy.agent.session import Session
from swarmpy.model import messages as m
from swarmpy.model.objects import NodeDescription
from tests.adapters.wire.conftest import NodeFactory, address_of


class FakeEntropy:
    """Entropy that keeps the order of manager addresses but randomizes delays."""

    def token(self, size: int) -> bytes:
        return bytes(size)

    def uniform(self, low: float, high: float) -> float:
        return low if low == 0 else random.uniform(low, high)


async def start_leader(town: NodeFactory, name: str, started: asyncio.Event) -> str:
    """Start a manager that serves sessions, and return its address."""
    transport = await town.server(name)

    async def serve(channel, hello):
        await channel.send(m.to_body(m.Welcome(heartbeat_seconds=0.2, node_role="worker", managers=())))
        started.set()
        while True:
            await channel.recv()
            await channel.send(m.to_body(m.StatusAck(number=0)))

    transport.on_channel("session", serve)
    return address_of(transport)


def session_of(town: NodeFactory, addresses: list[str]) -> Session:
    managers = [(f"m{n}", address) for n, address in enumerate(addresses)]
    transport = town.transport("w1", "worker")
    return Session(
        "w1",
        transport,
        FakeEntropy(),
        managers,
        lambda: "10.0.0.9",
        NodeDescription,
        lambda message: None,
        list,
    )


@pytest.mark.parametrize("hole", ["no answer to SYN", "no answer to TLS"])
async def test_dead_manager_costs_one_dial(town: NodeFactory, hole: str) -> None:
    started = asyncio.Event()
    with socket.socket() as listening, socket.socket() as filler:
        listening.bind(("127.0.0.1", 0))
        listening.listen(0)
        if hole == "no answer to SYN":
            # With a full backlog the kernel drops further SYNs, like a dead host.
            filler.connect(listening.getsockname())
        silent = f"127.0.0.1:{listening.getsockname()[1]}"
        session = session_of(town, [silent, await start_leader(town, "m2", started)])
        start = time.monotonic()
        running = asyncio.create_task(session.run())
        await asyncio.wait_for(started.wait(), agent_session.DIAL_TIMEOUT + 3)
        assert time.monotonic() - start > agent_session.DIAL_TIMEOUT * 0.9, "the silent one was tried"
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def test_agent_leaves_unresponsive_manager_for_its_successor(town: NodeFactory, relays) -> None:
    first, second = asyncio.Event(), asyncio.Event()
    await start_leader(town, "m1", first)
    relay, address = await relays(town.wires[0])
    session = session_of(town, [address])
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(first.wait(), 5)
    session.managers = [("m1", address), ("m2", await start_leader(town, "m2", second))]
    elected = {"leader": "m2", "responder": "m2", "member": True}
    town.wires[-1].on_call("cluster.managers", lambda peer, body: asyncio.sleep(0, elected))
    relay.deafen()  # its kernel still answers, so only the successor ends the session this soon
    await asyncio.wait_for(second.wait(), 5)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_agent_reconnects_after_address_change_before_marked_down(town: NodeFactory, relays) -> None:
    """Its connections die silently. It must neither wait for the heartbeat timeout nor reuse a pooled one."""
    started = asyncio.Event()
    await start_leader(town, "m1", started)
    town.wires[0].on_call("ping", lambda peer, body: asyncio.sleep(0, {}))
    relay, address = await relays(town.wires[0])
    session = session_of(town, [address])
    here = ["10.0.0.9"]
    session._address = lambda: here[0]
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(started.wait(), 5)
    await session._transport.call(address, "ping", {})  # leaves a pooled connection
    started.clear()
    relay.lose()
    here[0] = "10.0.0.33"
    # Allow for the address polls, the close timeout and one delay, but not for a dial on a dead connection.
    looks = agent_session.ADDRESS_POLL_INTERVAL * agent_session.ADDRESS_STABLE_POLLS
    await asyncio.wait_for(started.wait(), looks + 1.0 + agent_session.MIN_RECONNECT_DELAY + 1.0)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_address_is_polled_only_after_a_change_of_the_network(town: NodeFactory) -> None:
    started, waiting, changed = asyncio.Event(), asyncio.Event(), asyncio.Event()
    session = session_of(town, [await start_leader(town, "m1", started)])
    waits = []

    async def wait_for_network(has_changed) -> None:
        waits.append(has_changed())
        waiting.set()
        await changed.wait()
        waits.append(has_changed())

    session._wait_for_network = wait_for_network
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(waiting.wait(), 10)
    started.clear()
    session._address = lambda: "10.0.0.33"
    changed.set()
    await asyncio.wait_for(started.wait(), 10)
    assert waits[:2] == [False, True]
    assert True not in waits[2:], "the polls that confirm a change do not wait for another"
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)


async def test_new_session_uses_new_leaders_heartbeat_interval(town: NodeFactory) -> None:
    """Using the previous leader's longer interval would get a reconnected node marked down."""
    beats: asyncio.Queue[float] = asyncio.Queue()
    transport = await town.server("m1")
    paces = [60.0, 0.2]

    async def serve(channel, hello):
        await channel.send(
            m.to_body(m.Welcome(heartbeat_seconds=paces.pop(0), node_role="worker", managers=()))
        )
        if paces:
            return  # the first leader exits after sending its interval
        await channel.recv()
        beats.put_nowait(time.monotonic())

    transport.on_channel("session", serve)
    session = session_of(town, [address_of(transport)])
    running = asyncio.create_task(session.run())
    await asyncio.wait_for(beats.get(), 5)
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
