"""Isolation between DNS clients, TCP framing and memory limits."""

import asyncio
import contextlib
import resource
import socket
import time

import dns.message
import pytest

from swarmpy.adapters.dns import DnsLimits, NetworkDnsServers
from swarmpy.adapters.dns.cache import ClientRateLimiter, ResponseCache
from swarmpy.adapters.dns.resolver import LocalReply
from swarmpy.model.network.dataplane import DnsAnswer
from tests.adapters.dns.servers import OWN_NETNS, PORT, address, ask, texts

WEB = dns.message.make_query("web", "A", id=7).to_wire()


@pytest.fixture
async def strict(table):
    limits = DnsLimits(rate=2000, burst=400, connections=6, connections_per_client=4, idle_timeout=30)
    names = NetworkDnsServers(table, port=PORT, limits=limits)
    where = address()
    await names.serve("n", OWN_NETNS, [where])
    yield where
    await names.stop()


async def connect(server: str, source: str | None = None):
    return await asyncio.open_connection(server, PORT, local_addr=(source, 0) if source else None)


async def reply_of(reader: asyncio.StreamReader) -> dns.message.Message:
    async with asyncio.timeout(5):
        return dns.message.from_wire(await reader.readexactly(int.from_bytes(await reader.readexactly(2))))


async def ended(reader: asyncio.StreamReader) -> bool:
    with contextlib.suppress(ConnectionError):
        return await asyncio.wait_for(reader.read(), 5) == b""
    return True


async def test_several_queries_on_one_connection_with_any_segmentation(server) -> None:
    reader, writer = await connect(server)
    framed = len(WEB).to_bytes(2) + WEB
    writer.write(framed * 3)
    for _ in range(3):
        assert texts(await reply_of(reader)) == ["10.0.1.2"]
    for byte in framed:
        writer.write(bytes([byte]))
        await writer.drain()
        await asyncio.sleep(0)
    assert (await reply_of(reader)).id == 7
    writer.write(framed)
    writer.write_eof()
    assert (await reply_of(reader)).id == 7
    assert await ended(reader)
    writer.close()


@pytest.mark.parametrize("junk", [b"\0\0", b"\0\3abc", b"\xff\xff" + bytes([255]) * 65535])
async def test_garbage_closes_only_that_connection(server, junk, caplog) -> None:
    reader, writer = await connect(server)
    writer.write(junk)
    assert await ended(reader)
    writer.close()
    assert texts(await ask(server, "web", tcp=True)) == ["10.0.1.2"]
    assert not caplog.records


async def test_idle_client_is_disconnected(names, server) -> None:
    names._served["net1"].zone._limits = DnsLimits(idle_timeout=0.2)
    for start in (b"", b"\0", len(WEB).to_bytes(2) + WEB[:9]):
        reader, writer = await connect(server)
        writer.write(start)
        assert await ended(reader)
        writer.close()


async def test_client_that_does_not_read_is_disconnected(table) -> None:
    table.answers["big"] = DnsAnswer(addresses=tuple(f"10.{n >> 8}.{n & 255}.7" for n in range(4000)))
    names = NetworkDnsServers(table, port=PORT, limits=DnsLimits(idle_timeout=0.4))
    where = address()
    await names.serve("n", OWN_NETNS, [where])
    query = dns.message.make_query("big", "A").to_wire()
    with socket.socket() as client:
        client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        client.setblocking(False)
        loop = asyncio.get_running_loop()
        await loop.sock_connect(client, (where, PORT))
        await loop.sock_sendall(client, (len(query).to_bytes(2) + query) * 20)
        zone = names._served["n"].zone
        async with asyncio.timeout(20):
            while not zone._connections:
                await asyncio.sleep(0.01)
            while zone._connections:
                await asyncio.sleep(0.01)
    await names.stop()


async def test_client_is_served_after_descriptor_exhaustion(server, caplog) -> None:
    reader, writer = await connect(server)
    writer.write(len(WEB).to_bytes(2) + WEB)
    await reply_of(reader)
    loop, waiting = asyncio.get_running_loop(), socket.socket()
    waiting.setblocking(False)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (3, hard))
    try:
        await loop.sock_connect(waiting, (server, PORT))
        await loop.sock_sendall(waiting, len(WEB).to_bytes(2) + WEB)
        async with asyncio.timeout(5):
            while "cannot accept DNS connections" not in caplog.text:
                await asyncio.sleep(0)
        writer.write(len(WEB).to_bytes(2) + WEB)
        assert (await reply_of(reader)).id == 7, "who is connected is answered"
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
    try:
        async with asyncio.timeout(5):
            assert await loop.sock_recv(waiting, 4096)
    finally:
        waiting.close()
        writer.close()
    assert caplog.text.count("cannot accept DNS connections") <= 5, "and does not spin meanwhile"


async def test_connections_are_bounded_and_shared(strict) -> None:
    one, two, three = address(), address(), address()
    greedy = [await connect(strict, one) for _ in range(4)]
    for reader, writer in greedy:
        writer.write(len(WEB).to_bytes(2) + WEB)
        await reply_of(reader)
    fifth = await connect(strict, one)
    assert await ended(fifth[0])
    others = [await connect(strict, two) for _ in range(2)]
    for reader, writer in others:
        writer.write(len(WEB).to_bytes(2) + WEB)
        await reply_of(reader)
    # All six are in use, so the client with the most loses one.
    assert texts(await ask(strict, "web", tcp=True, source=three)) == ["10.0.1.2"]
    assert await ended(greedy[0][0])
    for _, writer in [*greedy, fifth, *others]:
        writer.close()


@pytest.mark.parametrize("made_up", [False, True], ids=["one name", "made up names"])
async def test_a_flood_does_not_starve_others(strict, table, made_up) -> None:
    table.default = DnsAnswer(refused=True)
    greedy, modest = address(), address()
    loop = asyncio.get_running_loop()
    transport, _ = await loop.create_datagram_endpoint(
        asyncio.DatagramProtocol, local_addr=(greedy, 0), remote_addr=(strict, PORT)
    )
    flooding = True
    sent = 0

    async def flood() -> None:
        nonlocal sent
        while flooding:
            for _ in range(50):
                name = b"%08d" % sent if made_up else b"aaaaaaaa"
                transport.sendto(WEB[:12] + b"\x08" + name + b"\0\0\1\0\1")
                sent += 1
            await asyncio.sleep(0)

    task = asyncio.create_task(flood())
    started = time.monotonic()
    longest = 0
    while time.monotonic() - started < 0.7:
        before = sent
        assert texts(await ask(strict, "web", source=modest)) == ["10.0.1.2"]
        longest = max(longest, sent - before)
        await asyncio.sleep(0.01)
    flooding = False
    await task
    transport.close()
    assert longest < 5000, "the flood sent this many queries while one of another client waited"
    answered = len([query for query in table.asked if query.client == greedy])
    assert answered <= 400 / 20 + 2000 / 20 * (time.monotonic() - started) + 1
    assert sent > 10 * answered


def test_rate_limit_refills_and_is_per_client() -> None:
    allowance = ClientRateLimiter(rate=10, burst=20)
    assert [allowance.allow("a", 10, 0.0) for _ in range(3)] == [True, True, False]
    assert allowance.allow("b", 20, 0.0)
    assert not allowance.allow("a", 10, 0.9)
    assert allowance.allow("a", 10, 1.1)
    assert [allowance.allow("a", 20, 1000.0) for _ in range(2)] == [True, False]
    for number in range(10_000):
        allowance.allow(f"c{number}", 1, 1000.0)
    assert len(allowance._buckets) <= 4096


def test_memory_is_bounded() -> None:
    memory = ResponseCache(max_bytes=20_000)
    for number in range(1000):
        memory.put(("c", b"%d" % number), LocalReply((b"x" * 100,), cacheable=True))
        assert len(memory.entries) <= 40
        assert ("c", b"%d" % number) in memory.entries
    memory.clear()
    memory.put(("c", b"once"), LocalReply((b"x",)))
    memory.put(("c", b"y" * 1000), LocalReply((b"x",), cacheable=True))
    assert not memory.entries
