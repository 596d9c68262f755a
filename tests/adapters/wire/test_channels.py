"""Channels with slow or unresponsive peers, revocation and certificate renewal."""

import asyncio
import time

import pytest

from swarmpy.adapters.wire import TransportSettings
from swarmpy.pki.authorization import MIB, REVOKED, RevocationList
from swarmpy.pki.ca import DAY
from swarmpy.pki.identity import IdentityHolder
from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of
from tests.plugins.event_loops import virtual_now

QUICK = TransportSettings(heartbeat=0.2, window=64 * 1024, close_seconds=0.5)


async def echo(channel, hello):
    while True:
        await channel.send(await channel.recv())


async def cut_off_working_channel(channel, relay):
    """Wait until the channel is dropped, and return the virtual time at which it was cut off."""
    await channel.send({"n": 1})
    assert await channel.recv() == {"n": 1}
    relay.deafen()
    started = virtual_now()
    with pytest.raises(TransportError, match="stopped responding"):
        await channel.recv()
    return started


async def until(condition, seconds=5.0):
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end, "not in time"
        await asyncio.sleep(0.01)


async def test_slow_reader_applies_backpressure_and_stays_connected(town: NodeFactory) -> None:
    server = await town.server(settings=QUICK)
    sent = 0
    taking = asyncio.Event()
    got = []

    async def session(channel, hello):
        channel.accept()
        await taking.wait()
        while True:
            got.append((await channel.recv())["n"])

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker", settings=QUICK).open(address_of(server), "session", {})

    async def send() -> None:
        nonlocal sent
        for n in range(400):
            await channel.send({"n": n, "fill": bytes(4096)})
            sent += 1

    sending = asyncio.create_task(send())
    # Longer than the keepalive timeout, to show that the slow reader is not considered dead.
    await asyncio.sleep(1.0)
    assert 10 < sent <= 17, "the window is 64 KiB and each message a little over 4"
    assert not channel.closed
    taking.set()
    await sending
    await until(lambda: len(got) == 400)
    assert got == list(range(400))


async def test_cancelling_recv_loses_nothing(town: NodeFactory) -> None:
    server = await town.server(settings=QUICK)

    async def session(channel, hello):
        for n in range(300):
            await channel.send({"n": n, "fill": bytes(1000)})
        await channel.recv()

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker", settings=QUICK).open(address_of(server), "session", {})
    got = []
    while len(got) < 300:
        try:
            got.append((await asyncio.wait_for(channel.recv(), 0.0005))["n"])
        except TimeoutError:
            continue
    assert got == list(range(300))


async def test_messages_larger_than_window_pass(town: NodeFactory) -> None:
    server = await town.server()
    server.on_channel("raft", echo)
    channel = await town.transport("m2").open(address_of(server), "raft", {})
    big = {"x": bytes(12 * 1024 * 1024)}
    for _ in range(2):
        await channel.send(big)
        assert await channel.recv() == big
    with pytest.raises(ValueError, match="exceeds the limit"):
        await channel.send({"x": bytes(17 * 1024 * 1024)})
    await channel.send({"x": b"still here"})
    assert await channel.recv() == {"x": b"still here"}


async def test_worker_send_limit_is_below_receive_limit(town: NodeFactory) -> None:
    """Decoding blocks the leader: 16 MiB of small items from a worker would stall it for seconds."""
    server = await town.server()
    ended = []

    async def session(channel, hello):
        await channel.send({"x": bytes(15 * MIB)})
        try:
            await channel.recv()
        except TransportError as error:
            ended.append(str(error))

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker").open(address_of(server), "session", {})
    assert len((await channel.recv())["x"]) == 15 * MIB
    with pytest.raises(ValueError, match="exceeds the limit"):
        await channel.send({"x": bytes(5 * MIB)})
    channel._limit = 16 * MIB  # simulate a node that ignores the limit
    await channel.send({"x": bytes(5 * MIB)})
    await until(lambda: ended)
    assert "violated the RPC protocol" in ended[0]


async def test_message_may_take_longer_than_keepalive_timeout(town: NodeFactory, relays) -> None:
    settings = TransportSettings(heartbeat=0.6)
    server = await town.server(settings=settings)
    relay, address = await relays(server)
    server.on_channel("raft", echo)
    channel = await town.transport("m2", settings=settings).open(address, "raft", {})
    relay.pause = 0.01
    big = {"x": bytes(12 * 1024 * 1024)}  # takes two seconds each way
    await channel.send(big)
    assert await channel.recv() == big


async def test_peer_paused_for_one_heartbeat_stays_connected(town: NodeFactory, relays) -> None:
    """A busy leader or a migrating VM can pause. Channels must tolerate the full documented timeout."""
    server = await town.server()
    server.on_channel("raft", echo)
    relay, address = await relays(server)
    client = town.transport("m2")
    channels = []
    for _ in range(10):
        channels.append(await client.open(address, "raft", {}))
        await asyncio.sleep(0.1)
    for channel in channels:  # same last-received time, but different keepalive timer phases
        await channel.send({"n": 1})
        await channel.recv()
    relay.deafen()
    await asyncio.sleep(1.15 * TransportSettings().heartbeat)
    assert [channel.closed for channel in channels] == [False] * 10


@pytest.mark.virtual_time
async def test_stream_outlasts_a_short_outage_but_not_a_long_one(town: NodeFactory, relays) -> None:
    """A stream carries work such as a restore, which cannot be resumed on another connection."""
    server = await town.server(settings=QUICK)
    relay, address = await relays(server)
    server.on_channel("stream.attach", echo)
    channel = await town.transport("w1", "worker", settings=QUICK).open(address, "stream.attach", {})
    relay.deafen()
    await asyncio.sleep(5 * QUICK.heartbeat)
    relay.resume()
    started = await cut_off_working_channel(channel, relay)
    assert virtual_now() - started < 10 * QUICK.heartbeat


@pytest.mark.virtual_time
async def test_unresponsive_peer_is_detected_by_both_ends(town: NodeFactory, relays) -> None:
    server = await town.server(settings=QUICK)
    relay, address = await relays(server)
    ended = asyncio.Event()

    async def session(channel, hello):
        try:
            await echo(channel, hello)
        finally:
            ended.set()

    # Not a session, whose client would wait as long as the relay's kernel acknowledges its pings.
    server.on_channel("logs.publish", session)
    channel = await town.transport("w1", "worker", settings=QUICK).open(address, "logs.publish", {})
    started = await cut_off_working_channel(channel, relay)
    await asyncio.wait_for(ended.wait(), 2)
    assert virtual_now() - started < 1.0


async def test_sender_blocked_on_dead_peer_is_released(town: NodeFactory, relays) -> None:
    settings = TransportSettings(heartbeat=0.2, window=64 * 1024 * 1024)
    server = await town.server(settings=settings)
    server.on_channel("session", echo)
    relay, address = await relays(server)
    channel = await town.transport("w1", "worker", settings=settings).open(address, "session", {})
    relay.deafen()

    async def flood() -> None:
        while True:
            await channel.send({"x": bytes(1024 * 1024)})

    with pytest.raises(TransportError):
        await asyncio.wait_for(flood(), 3)


async def test_abort_on_already_closed_connection(town: NodeFactory) -> None:
    server = await town.server(settings=QUICK)
    server.on_channel("session", echo)
    channel = await town.transport("w1", "worker", settings=QUICK).open(address_of(server), "session", {})
    for _ in range(2):
        channel._frames.transport.close()
    channel.abort("enough")
    with pytest.raises(TransportError, match="enough"):
        await channel.recv()


async def test_reconnect_after_disconnect(town: NodeFactory, relays) -> None:
    server = await town.server(settings=QUICK)
    server.on_channel("session", echo)
    relay, address = await relays(server)
    client = town.transport("w1", "worker", settings=QUICK)
    for n in range(3):
        channel = await client.open(address, "session", {})
        await channel.send({"n": n})
        assert await channel.recv() == {"n": n}
        relay.cut()
        with pytest.raises(TransportError):
            await channel.recv()


@pytest.mark.parametrize("by", ["node", "serial", "cut"])
@pytest.mark.virtual_time
async def test_removed_node_is_disconnected_within_a_second(town: NodeFactory, by: str) -> None:
    server = await town.server()
    server.on_channel("session", echo)

    async def ping(peer, body):
        return {}

    server.on_call("ping", ping)
    identity = town.identity("w1", "worker")
    # The node itself does not know of its removal.
    client = town.transport("w1", identity=identity, revoked=RevocationList())
    other = town.transport("w2", "worker")
    channel = await client.open(address_of(server), "session", {})
    kept = await other.open(address_of(server), "session", {})
    await client.call(address_of(server), "ping", {})
    started = virtual_now()
    if by == "node":
        town.revoked.revoke(node_id="w1")
    elif by == "serial":
        town.revoked.revoke(serial=identity.certificate.serial)
    else:
        server.disconnect("w1")
    with pytest.raises(TransportError):
        await channel.recv()
    assert virtual_now() - started < 1.0
    await kept.send({"n": 1})
    assert await kept.recv() == {"n": 1}
    if by != "cut":
        for ask in (
            client.call(address_of(server), "ping", {}),
            client.open(address_of(server), "session", {}),
        ):
            with pytest.raises(RemoteError) as caught:
                await ask
            assert caught.value.data == {"reason": REVOKED}
    else:
        await client.call(address_of(server), "ping", {})


async def test_channels_to_removed_manager_are_closed_and_rejected(town: NodeFactory) -> None:
    server = await town.server("m1")
    server.on_channel("raft", echo)
    ours = RevocationList()
    client = town.transport("m2", revoked=ours)
    channel = await client.open(address_of(server), "raft", {})
    ours.revoke(node_id="m1")
    with pytest.raises(TransportError, match="was removed"):
        await channel.recv()
    with pytest.raises(RemoteError, match="was removed"):
        await client.open(address_of(server), "raft", {})


async def test_renewal_keeps_channels_and_uses_new_certificate(town: NodeFactory) -> None:
    server_identity = IdentityHolder(town.identity("m1"))
    client_identity = IdentityHolder(town.identity("w1", "worker"))
    from swarmpy.adapters.wire import TlsTransport

    server = TlsTransport(server_identity, town.clock, town.revoked)
    client = TlsTransport(client_identity, town.clock, town.revoked)
    town.wires += [server, client]
    await server.start("127.0.0.1:0")
    server.on_channel("session", echo)
    serials = []

    async def ping(peer, body):
        serials.append(peer.serial)
        return {}

    server.on_call("ping", ping)
    old = await client.open(address_of(server), "session", {})
    await client.call(address_of(server), "ping", {})
    server_identity.swap(town.identity("m1"))
    client_identity.swap(town.identity("w1", "worker"))
    await client.call(address_of(server), "ping", {})
    new = await client.open(address_of(server), "session", {})
    for channel in (old, new):
        await channel.send({"n": 1})
        assert await channel.recv() == {"n": 1}
    assert serials[0] != serials[1] == client_identity.certificate.serial
    assert new.peer.serial == server_identity.certificate.serial != old.peer.serial


async def test_an_expired_certificate_ends_its_channels(town: NodeFactory) -> None:
    settings = TransportSettings(expiry_check_seconds=0.1)
    server = await town.server(settings=settings)
    server.on_channel("session", echo)
    channel = await town.transport("w1", "worker").open(address_of(server), "session", {})
    town.clock.offset = 91 * DAY
    with pytest.raises(TransportError):
        await asyncio.wait_for(channel.recv(), 2)


async def test_idle_handler_accepts_after_timeout(town: NodeFactory) -> None:
    server = await town.server(settings=TransportSettings(accept_seconds=0.1))
    go = asyncio.Event()

    async def session(channel, hello):
        await go.wait()
        await channel.send({"late": True})

    server.on_channel("session", session)
    channel = await town.transport("w1", "worker").open(address_of(server), "session", {}, timeout=2)
    go.set()
    assert await channel.recv() == {"late": True}


@pytest.mark.virtual_time
async def test_stop_ends_channels_and_handlers(town: NodeFactory) -> None:
    server = await town.server(settings=QUICK)
    cancelled = asyncio.Event()

    async def stuck(channel, hello):
        try:
            channel.accept()
            await asyncio.Event().wait()
        finally:
            cancelled.set()

    server.on_channel("session", stuck)
    client = town.transport("w1", "worker", settings=QUICK)
    channel = await client.open(address_of(server), "session", {})
    started = virtual_now()
    await server.stop()
    await server.stop()
    assert cancelled.is_set()
    with pytest.raises(TransportError):
        await channel.recv()
    assert virtual_now() - started < 2
    await client.stop()
    with pytest.raises(TransportError, match="stopped"):
        await client.call("127.0.0.1:1", "ping", {})
    assert [task for task in asyncio.all_tasks() if task is not asyncio.current_task()] == []
