"""Contract tests for ports.routes.Proxy while a route has no task, and when a task dies or is lost."""

import asyncio
import collections
import contextlib
import re
import socket
import ssl
import time

import aiohttp
import pytest

from swarmpy.features.routes.adapter.proxy import config as files
from swarmpy.model.streams.access_log import HELD_TOO_LONG, NO_TASK
from tests.contracts.proxy_site import DEAD, REMOTE, REMOTE_ADDRESS, Reply
from tests.contracts.route_sites import (
    AT_ONCE,
    OTHER,
    TIMEOUT,
    A,
    both,
    certificates,
    hold,
    outcomes,
    root,
    site,
    until_ended,
    until_logged,
    until_open,
    versions,
)

__all__ = ["site"]


# ---------------------------------------------------------------- holding


@both
@pytest.mark.parametrize("others", [{}, OTHER], ids=["servers", "reload"])
async def test_a_request_waits_for_the_next_task(site, others):
    await site.apply({A: "t1"})
    await site.apply({A: ""})
    held = asyncio.create_task(site.get("a.test", "/held"))
    await asyncio.sleep(0.3)
    await site.apply({A: "", **others})
    assert (held.done(), await site.proxy.busy_tasks()) == (False, set())
    await site.apply({A: "t2", **others})
    assert (await held).task == "t2"
    assert await until_logged(site, 1) == [("/held", 200, "t2", "")]
    assert (await site.proxy.counters())["web"].stable.requests == 1
    assert await outcomes(site, "t2") == (1, 0, 0), "the wait is not the new task's failure"


@both
async def test_a_request_waits_only_for_the_routes_timeout(site):
    await site.apply({f"{A},hold-timeout=1s": "", "b.test,tls=off,hold-timeout=0": ""})
    held = asyncio.create_task(site.get("a.test", "/held"))
    assert [(await request).status for request in (site.get("b.test"), held)] == [503, 503]
    entries = await until_logged(site, 2)
    assert set(entries) == {("/", 503, "", NO_TASK), ("/held", 503, "", HELD_TOO_LONG)}


@both
async def test_held_requests_fail_when_no_task_is_expected_any_more(site):
    await site.apply({f"{A},hold-timeout=5m": ""})
    held = asyncio.create_task(site.get("a.test"))
    await asyncio.sleep(0.3)
    await site.apply({AT_ONCE: ""})
    assert (await held).status == 503


@root
@versions
@pytest.mark.parametrize("others", [{}, OTHER], ids=["servers", "reload"])
async def test_a_request_waits_for_longer_than_the_idle_timeout(site, version, others):
    route = "a.test,idle-timeout=1s"
    others = {f"{host},idle-timeout=1s": tasks for host, tasks in others.items()}
    await site.apply({route: ""}, certificates())
    held = asyncio.create_task(site.curl("https://a.test", version, "-d", "x"))
    await until_open(site, 1)
    await site.apply({route: "", **others})
    await asyncio.sleep(1.5)
    await site.apply({route: "t1", **others})
    assert (await held).status == 200


@root
@pytest.mark.parametrize("function", ["has_gap_behind", "claim_slot", "read_peers"])
async def test_an_error_in_the_script_is_not_taken_for_a_client_that_left(site, monkeypatch, function):
    broken, count = re.subn(rf"(local function {function}\(.*\n)", r'\1error("injected")\n', files._SCRIPT)
    assert count == 1
    monkeypatch.setattr(files, "_SCRIPT", broken)
    await site.apply({A: ""})
    held = asyncio.create_task(site.curl("http://a.test", "-d", "x"))
    await until_open(site, 1)
    await site.apply({A: "t1"})
    assert (await held).status == 503
    assert await until_logged(site, 1) == [
        ("/", 503, "", "the proxy's script failed while the request waited")
    ]


@root
@versions
@pytest.mark.parametrize("gap", ["", DEAD], ids=["no task", "refused"])
async def test_an_upload_waits_through_reloads_and_arrives_once_with_the_routes_options(
    site, tmp_path, gap, version
):
    (upload := tmp_path / "upload").write_bytes(b"x" * 3_000_000)
    route = "a.test/app,strip-path=true"
    await site.apply({route: gap}, certificates())
    held = asyncio.create_task(
        site.curl("https://a.test/app/app/x", version, "-H", "Expect:", "-T", str(upload))
    )
    for others in (OTHER, {}):
        await until_open(site, 1)
        await site.apply({route: gap, **others})
    await site.apply({route: "t2"})
    seen = (await held).seen
    assert [seen[key] for key in ("task", "size", "path")] == ["t2", 3_000_000, "/app/x"]
    assert [seen[f"x-forwarded-{key}"] for key in ("for", "proto", "prefix")] == [
        "127.0.0.1",
        "https",
        "/app",
    ]
    assert await until_logged(site, 1) == [("/app/app/x", 200, "t2", "")]


@root
@pytest.mark.parametrize("added", [False, True], ids=["file", "runtime"])
async def test_requests_wait_while_their_only_task_refuses_them(site, added):
    listener = await site.listen(9)
    await site.apply({A: "t1" if added else DEAD})
    await site.apply({A: DEAD})
    await asyncio.sleep(0.3)  # so it is a request that is refused first, not the health check
    await listener.stop()
    held = [asyncio.create_task(site.curl("http://a.test", "-d", "x")) for _ in range(3)]
    await until_open(site, 3)
    await asyncio.sleep(1.2)  # HAProxy pauses for a second before it retries
    await site.listen(9)
    assert [(await one).seen["size"] for one in held] == [1, 1, 1]


@root
async def test_what_the_proxy_answers_itself_does_not_wait(site):
    routes = "a.test;b.test,tls=off,maintenance=true;c.test,tls=off,allow=192.0.2.1;d.test,redirect=a.test"
    await site.apply({routes.replace(";", ",hold-timeout=5m;"): ""})
    assert [(await site.get(f"{name}.test")).status for name in "abcd"] == [308, 503, 403, 308]


@root
@versions
@pytest.mark.parametrize(
    ("size", "others"), [(1, {}), (100_000, {}), (100_000, OTHER)], ids=["small", "large", "reload"]
)
async def test_a_request_whose_client_has_left_is_not_passed_on(site, version, size, others):
    await site.apply({"a.test": ""}, certificates())
    options = (version, "-H", "Expect:", "-d", "x" * size)
    leaving = await site.start_curl("https://a.test/die", *options)
    staying = asyncio.create_task(site.curl("https://a.test/", *options))
    await until_open(site, 2)
    await site.apply({"a.test": "", **others})
    await until_open(site, 2)
    await asyncio.sleep(0.3)  # for the rest of the body
    leaving.terminate()
    await leaving.communicate()
    await site.apply({"a.test": "t1", **others})
    assert (await staying).seen["size"] == size
    entries = await until_logged(site, 2)
    assert site.fatal == []
    assert [(task, reason) for path, _, task, reason in entries if path == "/die"] == [
        ("", "the client left")
    ]


@root
@pytest.mark.parametrize("balanced", [False, True])
async def test_a_waiting_client_is_recognized_over_ipv6_and_behind_a_load_balancer(site, balanced):
    await site.apply({A: ""}, proxy_protocol=("127.0.0.1",))
    if balanced:  # the header names a client that the kernel does not know
        held = asyncio.create_task(post_through_balancer(site))
    else:
        held = asyncio.create_task(site.curl("http://a.test", "-d", "x", to="[::1]"))
    await until_open(site, 1)
    await asyncio.sleep(0.2)
    await site.apply({A: "t1"}, proxy_protocol=("127.0.0.1",))
    assert (await held).status == 200


async def post_through_balancer(site):
    (client := site.socket()).connect(("127.0.0.1", 80))
    reader, writer = await asyncio.open_connection(sock=client)
    with contextlib.closing(writer):
        writer.write(b"PROXY TCP4 192.0.2.7 192.0.2.8 1234 80\r\n")
        writer.write(b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1\r\n\r\nx")
        return Reply(int((await reader.readline()).split()[1]))


@root
@pytest.mark.slow
async def test_one_route_cannot_take_all_places_for_held_requests(site, monkeypatch):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.config.MAX_HELD_PER_ROUTE", 10)
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.config.MAX_HELD", 15)
    await site.apply(dict.fromkeys((A, "b.test,tls=off"), ""))
    async with site.client() as client:

        async def status(host):
            async with client.post("/", headers={"Host": host}) as reply:
                return reply.status

        held = set()
        # Held requests are counted again every second. The later ones arrive before the earlier ones' turn.
        for host, places, fraction in (("a.test", 10, 0.76), ("b.test", 5, 0.005)):
            await asyncio.sleep((fraction - time.time()) % 1)
            held |= {asyncio.create_task(status(host)) for _ in range(places + 1)}
            refused, held = await asyncio.wait(held, timeout=TIMEOUT, return_when=asyncio.FIRST_COMPLETED)
            assert [request.result() for request in refused] == [503]
        await site.apply(dict.fromkeys((A, "b.test,tls=off"), "t1"))
        assert await asyncio.gather(*held) == [200] * 15


@root
async def test_without_lua_routes_are_served_but_nothing_is_held(site, monkeypatch):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.syntax._HAS_LUA", "feature(MISSING)")
    await site.apply({A: "t1", "b.test,tls=off": ""})
    assert [(await site.get(host)).status for host in ("a.test", "b.test")] == [200, 503]


@root
@pytest.mark.full
async def test_after_a_burst_the_proxy_closes_idle_connections_before_the_task_does(site):
    gunicorn_keep_alive = 2
    burst = asyncio.Barrier(200)
    closed_by = asyncio.Queue()

    async def serve(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):  # health checks
            await reader.readuntil(b"\r\n\r\n")
            await burst.wait()
            writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
            await asyncio.sleep(gunicorn_keep_alive)
            closed_by.put_nowait("proxy" if reader.at_eof() or reader.exception() else "task")

    listener = site.socket()
    listener.bind(("", 9))
    async with await asyncio.start_server(serve, sock=listener, backlog=burst.parties):
        await site.apply({A: DEAD})
        with contextlib.ExitStack() as clients:
            for _ in range(burst.parties):
                client = clients.enter_context(site.socket())
                client.connect(("127.0.0.1", 80))
                client.sendall(b"GET / HTTP/1.1\r\nHost: a.test\r\n\r\n")
            async with asyncio.timeout(TIMEOUT):
                assert {await closed_by.get() for _ in range(burst.parties)} == {"proxy"}


# ---------------------------------------------------------------- gaps behind a route


@both
@pytest.mark.parametrize("others", [{}, OTHER], ids=["map", "reload"])
@pytest.mark.parametrize("route", [A, f"{A},sticky=true"])
async def test_a_held_route_keeps_its_streams_and_counts_no_failure(site, route, others):
    routes = {route: "t1", "c.test,tls=off": "t2"}
    await site.apply(routes)
    websocket = await site.websocket()
    name = await hold(site, routes)
    held = asyncio.create_task(site.get("a.test"))
    assert (await site.get("c.test")).task == "t2"
    await asyncio.sleep(0.2)
    await hold(site, routes | others)
    await asyncio.sleep(0.3)
    assert (held.done(), websocket.done(), await site.proxy.busy_pools()) == (False, False, set())
    pool = (await site.proxy.pool_counters())[name]
    assert not pool.is_vacant
    assert not any(one.waiting or one.total.failures for one in pool.tasks.values())
    await site.apply(routes | others)
    assert ((await held).task, websocket.done()) == ("t1", False)
    await until_ended(site, websocket, {route: ""})


@both
@pytest.mark.parametrize("others", [{}, OTHER], ids=["map", "reload"])
async def test_a_held_route_is_busy_until_its_running_requests_end(site, others):
    await site.apply({A: "t1"})
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    name = await hold(site, {A: "t1", **others})
    assert await site.proxy.busy_pools() == {name}
    site.release.set()
    assert ((await slow).task, await site.proxy.busy_pools()) == ("t1", set())


@both
@pytest.mark.parametrize(("timeout", "seconds"), [("5m", 1), ("1s", 300)], ids=["gap", "request"])
async def test_requests_are_passed_on_after_the_timeout_without_the_daemon(site, timeout, seconds):
    await hold(site, {f"{A},hold-timeout={timeout}": "t1"}, seconds)
    assert (await site.get("a.test")).task == "t1"


@root
async def test_a_request_is_passed_on_if_the_queue_of_a_held_route_is_full(site, monkeypatch):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.config.MAX_HELD_PER_ROUTE", 1)
    await hold(site, {A: "t1"})
    first = asyncio.create_task(site.get("a.test"))
    await until_open(site, 1)
    assert ((await site.get("a.test")).task, first.done()) == ("t1", False)
    await site.apply({A: "t1"})
    assert (await first).task == "t1"


# ---------------------------------------------------------------- long transfers


@root
@versions
@pytest.mark.parametrize(
    ("kind", "counts"),
    [
        ("upload", True),
        ("download", True),
        ("download?stalls", False),
        ("slow", False),
        ("events?type=text/plain", False),
    ],
)
async def test_only_a_moving_body_of_known_length_is_a_transfer(
    site, tmp_path, monkeypatch, version, kind, counts
):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.sessions.TRANSFER_INTERVAL", 0)
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.sessions.TRANSFER_STALL", 0.01)
    (upload := tmp_path / "upload").write_bytes(b"x" * 9_000_000)
    options = ("-H", "Expect:", "--limit-rate", "300k", "-T", str(upload)) if kind == "upload" else ()
    await site.apply({"a.test": "t1"}, certificates())
    client = await site.start_curl(f"https://a.test/{kind}", version, *options)
    await until_open(site, 1)
    await site.apply({"a.test": "t2"})
    moved = 0
    for _ in range(200 if counts else 8):
        await asyncio.sleep(0.05)
        moved += await site.proxy.transferring_tasks() == {"t1"}
        if moved > 2:  # the first reading of a transfer counts as progress
            break
    assert (moved > 2, await site.proxy.busy_tasks()) == (counts, {"t1"})
    client.terminate()
    await client.communicate()


# ---------------------------------------------------------------- streams


@both
@pytest.mark.parametrize("others", [{}, OTHER], ids=["servers", "reload"])
async def test_a_websocket_is_closed_only_when_its_route_has_no_task_left(site, others):
    await site.apply({A: "t1"})
    websocket = await site.websocket()
    await site.apply({A: "t2", **others})
    await asyncio.sleep(0.2)
    assert (websocket.done(), await site.proxy.busy_tasks()) == (False, {"t1"})
    await until_ended(site, websocket, {A: "", **others})
    assert not await site.proxy.busy_tasks()


@root
@pytest.mark.slow
async def test_streams_end_in_a_gap_but_a_request_in_progress_finishes(site):
    await site.apply({A: "t1"})
    slow = asyncio.create_task(site.curl("http://a.test/slow", "-d", "x"))
    await site.entered.wait()
    async with site.client() as client:
        responses = [await client.get(path) for path in ("/events", "/events?type=text/plain")]
        events, unbounded = (asyncio.create_task(response.read()) for response in responses)
        for stream in (events, unbounded):
            assert not unbounded.done()
            with pytest.raises(aiohttp.ClientPayloadError):
                await until_ended(site, stream, {A: ""})
    assert await site.proxy.busy_tasks() == {"t1"}
    site.release.set()
    assert ((await slow).task, await site.proxy.busy_tasks()) == ("t1", set())


# ---------------------------------------------------------------- tasks that die


@root
@versions
@pytest.mark.parametrize("ending", ["", "?reset"])
async def test_a_request_that_a_task_has_taken_gets_502_and_only_a_get_is_repeated(site, version, ending):
    await site.apply({"a.test": "t1 t2 t3"}, certificates())
    options = (version, "-sik", "--noproxy", "*", "--connect-to", "::127.0.0.1:")
    sent = 0
    for method, times in {"POST": 1, "PUT": 1, "PATCH": 1, "DELETE": 1, "GET": 2}.items():
        for earlier in (0, 6):  # without, and with connections that have been used
            first = [word for _ in range(earlier) for word in ("-o", "/dev/null", "https://a.test/")]
            first += ["--next", *options] * bool(earlier)
            body = () if method in ("GET", "DELETE") else ("-d", "x")
            site.fatal.clear()
            reply = await site.curl(f"https://a.test/die{ending}", version, *first, "-X", method, *body)
            assert (reply.status, site.fatal) == (502, [method] * times)
            sent += earlier + 1
            path, status, task, reason = (await until_logged(site, sent))[-1]
            assert (path, status, task[0], "without an answer" in reason) == ("/die", 502, "t", True)


@root
async def test_a_post_is_not_repeated_however_fast_its_task_resets_the_connection(site):
    await site.apply({"a.test": "t1 t2"}, certificates())
    await site.curl("https://a.test/die?reset&instantly&[1-200]", "-d", "x")
    entries = await until_logged(site, 200)
    assert ([status for _, status, *_ in entries], len(site.fatal)) == ([502] * 200, 200)


@root
@pytest.mark.parametrize("cause", ["crash", "reload"])
async def test_a_held_get_reaches_tasks_twice_at_most(site, cause):
    async def crash(reader, writer):
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError):  # health checks
            await reader.readuntil(b"\r\n\r\n")
            site.fatal.append("GET")
            server.close()

    (listener := site.socket()).bind(("", 9))
    async with await asyncio.start_server(crash, sock=listener) as server:
        await site.apply({A: DEAD if cause == "crash" else ""})
        held = asyncio.create_task(site.get("a.test", "/die"))
        await until_open(site, 2 if cause == "crash" else 1)  # the second has come through `resume`
        await site.apply({A: "t1", **(OTHER if cause == "reload" else {})})
        assert ((await held).status, site.fatal) == (502, ["GET", "GET"])


@root
async def test_a_very_busy_node_does_not_repeat_a_get(site, monkeypatch):
    monkeypatch.setattr("swarmpy.features.routes.adapter.proxy.config.MAX_REPEATABLE_RATE", -1)
    await site.apply({"a.test": "t1 t2"}, certificates())
    assert ((await site.curl("https://a.test/die")).status, site.fatal) == (502, ["GET"])


@root
@pytest.mark.parametrize("ending", ["", "?reset"])
async def test_a_request_without_an_answer_counts_against_its_task(site, ending):
    await site.apply({A: "t1"})
    await site.curl(f"http://a.test/die{ending}", "-d", "x")
    await site.get("a.test", f"/die{ending}")
    assert (await site.proxy.task_counters())["t1"].total.unanswered >= 2


@root
@versions
@pytest.mark.parametrize("others", [{}, OTHER], ids=["servers", "reload"])
async def test_requests_to_a_lost_task_end_and_a_get_goes_to_another(site, version, others):
    listener = await site.listen(9)
    await site.apply({"a.test": REMOTE}, certificates())
    requests = []
    for body in ((), ("-d", "x")):
        site.entered.clear()
        requests.append(asyncio.create_task(site.curl("https://a.test/slow", version, *body)))
        await site.entered.wait()
    await site.apply({"a.test": "t2", **others})
    site.entered.clear()
    await listener.stop()
    await site.apply({"a.test": "t2", **others}, node={"lost": frozenset({REMOTE_ADDRESS})})
    assert (await requests[1]).status == 502
    await asyncio.wait_for(site.entered.wait(), TIMEOUT)
    site.release.set()
    assert (await requests[0]).task == "t2"


@root
async def test_a_lost_task_that_is_still_the_only_one_may_answer_new_requests(site):
    await site.listen(9)
    await site.apply({A: REMOTE})
    websocket = await site.websocket()
    lost = {"lost": frozenset({REMOTE_ADDRESS, "2001:db8::1"})}
    await until_ended(site, websocket, {A: REMOTE}, node=lost)
    slow = asyncio.create_task(site.curl("http://a.test/slow", "-d", "x"))
    await site.entered.wait()
    await site.apply({A: REMOTE, **OTHER}, node=lost)
    site.release.set()
    assert (await slow).status == 200


def refuse_unread(listener):
    """Answer and close without reading the body, as gunicorn does with an error."""
    with contextlib.suppress(OSError):
        while True:
            with listener.accept()[0] as connection, contextlib.suppress(OSError):
                head = b""
                while not head.endswith(b"\r\n\r\n") and (byte := connection.recv(1)):
                    head += byte
                connection.sendall(b"HTTP/1.1 403 No\r\nConnection: close\r\nContent-Length: 2\r\n\r\nno")


def post_in_two_parts(site, delay):
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    tls.check_hostname = False
    tls.verify_mode = ssl.CERT_NONE
    with tls.wrap_socket(site.socket(), server_hostname="a.test") as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection.settimeout(TIMEOUT)
        connection.connect(("127.0.0.1", 443))
        connection.sendall(b"POST / HTTP/1.1\r\nHost: a.test\r\nContent-Length: 4\r\n\r\n")
        time.sleep(delay)
        connection.sendall(b"body")
        return connection.recv(4096)[:12]


@root
async def test_the_answer_of_a_task_that_leaves_a_form_unread_reaches_the_client(site):
    delays = [n % 30 / 30_000 for n in range(300)]
    await site.apply({"a.test": "early"}, certificates())
    with site.socket() as listener:
        listener.bind(("127.0.0.1", 9))  # the port of a task that `config` does not know
        listener.listen()
        server = asyncio.create_task(asyncio.to_thread(refuse_unread, listener))
        try:
            answers = await asyncio.to_thread(lambda: [post_in_two_parts(site, delay) for delay in delays])
        finally:
            listener.shutdown(socket.SHUT_RDWR)
            await server
    assert collections.Counter(answers) == {b"HTTP/1.1 403": len(delays)}
