"""What bounds HAProxy's memory: limits on uploads and old workers, and certificates without a reload."""

import asyncio
import collections
import contextlib
import re
import resource
import socket
import ssl
from pathlib import Path

import pytest

from swarmpy.adapters.linux.meminfo import Memory
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.routes.adapter.proxy import sessions
from swarmpy.model.labels.routes import HEALTH_PATH
from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import DEAD, self_signed
from tests.contracts.route_sites import TIMEOUT, A, root, site, until_open

__all__ = ["site"]

pytestmark = root
MODULE = "swarmpy.features.routes.adapter.proxy"


@pytest.fixture
def sockets():
    with contextlib.ExitStack() as stack:
        yield stack


async def send(site, sockets, request: bytes):
    """Send a request on a connection of its own, and return the reader."""
    (client := site.socket()).connect(("127.0.0.1", 80))
    reader, writer = await asyncio.open_connection(sock=client)
    sockets.callback(lambda: writer.transport.abort())  # noqa: PLW0108  a writer closes when it is collected
    writer.write(request)
    return reader


async def upload(site, sockets, host, count, size=20_000):
    """Begin uploads that never end. Return the tasks that read their status lines."""
    head = f"POST / HTTP/1.1\r\nHost: {host}\r\nContent-Length: 9999999\r\n\r\n".encode()
    readers = [await send(site, sockets, head + b"x" * size) for _ in range(count)]
    return [asyncio.create_task(reader.readline()) for reader in readers]


async def refused(replies, count):
    async with asyncio.timeout(TIMEOUT):
        while sum(one.done() for one in replies) < count:
            await asyncio.sleep(0.05)
    await asyncio.sleep(0.3)
    statuses = collections.Counter(one.result().split()[1] for one in replies if one.done())
    for one in replies:
        one.cancel()
    return statuses[b"503"]


async def test_stalled_uploads_are_limited_and_leave_room_for_others(site, sockets, monkeypatch):
    monkeypatch.setattr(f"{MODULE}.config.MAX_UPLOADS", 64)
    routes = dict.fromkeys((A, "b.test,tls=off", "c.test,tls=off", "d.test"), "t1")  # each has a backend
    routes["e.test,tls=off"] = "t1 | 50% t2"
    await site.apply(routes, Certificates({}, "thumb"))
    assert await refused(await upload(site, sockets, "a.test", 40), 8) == 8
    assert await refused(await upload(site, sockets, "e.test", 40), 8) == 8
    assert await refused(await upload(site, sockets, "b.test", 10), 8) == 8
    large = ("-H", "Expect:", "-d", "x" * 100_000)
    assert (await site.curl("http://c.test", *large)).seen["size"] == 100_000
    assert (await site.curl("http://a.test", "-d", "small")).status == 200
    assert (await site.get("a.test", HEALTH_PATH)).status == 200
    assert (await site.get("d.test", "/.well-known/acme-challenge/x")).body == "x.thumb"
    sockets.close()
    async with asyncio.timeout(TIMEOUT):
        while (await site.curl("http://a.test", *large)).status != 200:
            await asyncio.sleep(0.05)


async def test_held_uploads_keep_their_own_limit(site, monkeypatch):
    monkeypatch.setattr(f"{MODULE}.config.MAX_UPLOADS", 4)
    await site.apply({A: ""})
    large = ("-H", "Expect:", "-d", "x" * 100_000)
    held = [asyncio.create_task(site.curl("http://a.test", *large)) for _ in range(6)]
    await until_open(site, 6)
    await site.apply({A: "t1"})
    assert [(await one).status for one in held] == [200] * 6


async def resident_mib(site):
    statuses = [
        await asyncio.to_thread(Path(f"/proc/{pid}/status").read_text) for pid in await site.workers()
    ]
    return sum(int(re.findall(r"VmHWM:\s+(\d+)", text)[0]) for text in statuses) // 1024


@pytest.mark.full
@pytest.mark.timeout(600)
async def test_a_node_of_1_gib_refuses_a_flood_of_uploads_but_keeps_polls_and_websockets(
    site, sockets, monkeypatch
):
    hard = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
    monkeypatch.setattr(f"{MODULE}.writer.read_memory", lambda: Memory(1 << 30, 0, 0))
    run_in_netns(site.namespace, Path("/proc/sys/net/ipv4/tcp_wmem").write_text, "4096 16384 16384")
    stalled = sockets.enter_context(site.socket())
    stalled.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)  # as if the kernel's buffers were full
    stalled.bind(("", 9))
    stalled.listen(4096)
    await site.apply({A: "t1", "b.test,tls=off": DEAD})
    replies = []
    for _ in range(60):
        replies += await upload(site, sockets, "b.test", 100, size=300_000)
    await until_open(site, 455)
    await asyncio.sleep(1)
    assert sum(not one.done() for one in replies) == 455
    await asyncio.gather(*(one for one in replies if one.done()), return_exceptions=True)
    print(f"6,000 uploads: {await resident_mib(site)} MiB")
    assert await resident_mib(site) < 150
    sockets.close()
    upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: "
    request = f"GET /ws HTTP/1.1\r\nHost: a.test\r\n{upgrade}{'A' * 22}==\r\n\r\n".encode()
    websockets = min(10_000, hard // 2 - 3000)  # each connection takes two descriptors
    for _ in range(websockets):
        assert b" 101 " in await (await send(site, sockets, request)).readline()
    polls = []
    for request in (b"GET /slow HTTP/1.1", b"POST /slow HTTP/1.1\r\nContent-Length: 1") * 1000:
        body = b"x" if request.startswith(b"POST") else b""
        polls.append(await send(site, sockets, request + b"\r\nHost: a.test\r\n\r\n" + body))
    while site.slow_requests < 2000:
        await asyncio.sleep(0.1)
    print(f"with {websockets:,} WebSockets and 2,000 long polls: {await resident_mib(site)} MiB")
    site.release.set()
    assert {await reader.readline() for reader in polls} == {b"HTTP/1.1 200 OK\r\n"}


# ---------------------------------------------------------------- certificates


async def served(site, host):
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    (client := site.socket()).connect(("127.0.0.1", 443))
    _, writer = await asyncio.open_connection(sock=client, ssl=context, server_hostname=host)
    with contextlib.closing(writer):
        return ssl.DER_cert_to_PEM_cert(writer.get_extra_info("ssl_object").getpeercert(True)).encode()


async def test_certificates_are_added_renewed_and_removed_without_a_reload(site):
    routes = {"a.test; b.test; *.c.test": "t1"}
    await site.apply(routes, Certificates({"a.test": self_signed("a.test")}))
    workers = await site.workers()
    placeholder = await served(site, "b.test")
    for _ in range(2):
        shared = self_signed("a.test")
        pems = {"a.test": shared, "b.test": shared, "*.c.test": self_signed("*.c.test")}
        await site.apply(routes, Certificates(pems))
        for host, pem in pems.items():
            assert await served(site, host.replace("*", "x")) in pem
    assert (await site.curl("https://b.test", "--http2")).head.startswith("HTTP/2 200")
    await site.apply(routes, Certificates({"a.test": shared}))
    assert (await served(site, "b.test"), await site.workers()) == (placeholder, workers)
    await site.apply(routes | {"d.test": "t1"})
    assert await served(site, "a.test") in shared


async def test_text_around_a_certificate_is_not_sent_as_commands(site):
    await site.apply({"a.test": "t1"}, Certificates({}))
    workers = await site.workers()
    pem = self_signed("a.test")
    noted = pem.replace(b"-----\n-----", b"-----\n\nA note; with two clauses\n\n-----").replace(
        b"\n", b"\r\n"
    )
    await site.apply({"a.test": "t1"}, Certificates({"a.test": noted}))
    assert (await served(site, "a.test") in pem, await site.workers()) == (True, workers)


async def test_a_certificate_that_is_too_large_for_a_command_takes_a_reload(site):
    await site.apply({"a.test": "t1"}, Certificates({}))
    pem = self_signed("a.test")
    chain = b"".join(self_signed("ca").partition(b"-----BEGIN PRIVATE")[0] for _ in range(40))
    await site.apply({"a.test": "t1"}, Certificates({"a.test": pem + chain}))
    assert await served(site, "a.test") in pem


# ---------------------------------------------------------------- old workers


async def test_old_workers_are_bounded_and_ordinary_requests_finish(site, sockets, monkeypatch):
    monkeypatch.setattr(f"{MODULE}.proxy.RETIREMENT_INTERVAL", 0)
    routes = {A: "t1"}
    await site.apply(routes)
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    export = await send(site, sockets, b"GET /events?type=text/csv HTTP/1.1\r\nHost: a.test\r\n\r\n")
    await export.readuntil(b"first")
    streams = []
    for number in range(10):
        stream = await send(site, sockets, b"GET /events HTTP/1.1\r\nHost: a.test\r\n\r\n")
        await stream.readuntil(b"first")
        streams.append(asyncio.gather(stream.read(), return_exceptions=True))
        idle = await send(site, sockets, b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
        await idle.readuntil(b"}")
        routes[f"preview-{number}.test"] = "t1"
        await site.apply(routes)
    async with asyncio.timeout(TIMEOUT):
        while len(await site.workers()) > sessions.MAX_OLD_WORKERS + 2:  # the current and the first
            await site.apply(routes)
            await asyncio.sleep(0.05)
    assert [one.done() for one in streams] == [True] * 6 + [False] * 4
    site.release.set()
    assert (await slow).task == "t1"
    await export.readuntil(b"0\r\n\r\n")
    assert (await site.get("a.test")).task == "t1"
