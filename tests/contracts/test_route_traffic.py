"""What HAProxy does with large headers, load balancers' probes, and the options that change responses."""

import asyncio
import gzip
import ssl
from contextlib import aclosing

import pytest

from swarmpy.model.labels.routes import HEALTH_PATH
from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import DEAD, PAGE, self_signed
from tests.contracts.route_sites import (
    PASSWORD,
    TIMEOUT,
    A,
    both,
    certificates,
    cookies,
    logged,
    root,
    site,
    until_logged,
    versions,
)

__all__ = ["site"]


async def exchange(site, request: bytes) -> bytes:
    (connection := site.socket()).connect(("127.0.0.1", 80))
    reader, writer = await asyncio.open_connection(sock=connection)
    writer.write(request)
    try:
        return await reader.readline()
    finally:
        writer.close()


@root
@versions
async def test_large_headers_pass_in_both_directions_up_to_the_limit(site, version):
    await site.apply({"a.test": "t1"}, certificates())
    assert len((await site.curl("https://a.test", version, *cookies(60_000))).seen["cookie"]) == 59_998
    assert (await site.curl("https://a.test/page?cookies=16", version)).head.count("set-cookie") == 16
    await site.apply({"a.test": "t1"}, max_header_size=16 * 1024)
    replies = [await site.curl("https://a.test", version, *cookies(size)) for size in (16_000, 18_000)]
    assert [reply.status for reply in replies] == [200, 431]
    async with asyncio.timeout(TIMEOUT), aclosing(site.proxy.access_log(follow=True)) as entries:
        refused = await anext(entry async for entry in entries if entry.status == 431)
    assert "--route-max-header-size" in refused.reason


@root
async def test_the_default_limit_on_headers_is_64_kib(site):
    await site.apply({A: "t1"})
    replies = [await site.curl("http://a.test", *cookies(size)) for size in (65_000, 70_000)]
    assert [reply.status for reply in replies] == [200, 431]


@root
async def test_the_health_path_needs_no_host_and_fails_while_the_node_drains_or_is_cut_off(site):
    for node, status in (({}, 200), ({"cut_off": True}, 503), ({"draining": True}, 503)):
        await site.apply({f"{A},allow=192.0.2.1;b.test,tls=off": "t1"}, node=node)
        assert b" %d " % status in await exchange(site, f"GET {HEALTH_PATH} HTTP/1.0\r\n\r\n".encode())
        for origin in ("http://127.0.0.1", "https://127.0.0.1", "https://lb.test", "http://a.test"):
            assert (await site.curl(origin + HEALTH_PATH)).status == status
    assert await logged(site) == []
    assert (await site.get("b.test")).task == "t1", "a draining node still serves"


@root
@pytest.mark.parametrize(
    ("claim", "client"),
    [("203.0.113.1, 198.51.100.7, 192.0.2.9", "198.51.100.7"), ("192.0.2.9", "192.0.2.9"), ("", "127.0.0.1")],
)
async def test_the_client_is_as_many_hops_away_as_are_trusted(site, claim, client):
    await site.apply({A: "t1"}, trusted_proxies=("127.0.0.1/32",), trusted_hops=2)
    header = ("-H", f"X-Forwarded-For: {claim}".strip())
    assert (await site.curl("http://a.test", *header)).seen["x-forwarded-for"] == client
    assert (await site.curl("http://a.test", *header, to="[::1]")).seen["x-forwarded-for"] == "::1"


@root
async def test_only_a_trusted_proxy_names_the_visitors_host_and_only_if_asked(site):
    async def seen(claim, **options):
        reply = await site.curl("http://a.test", "-H", f"X-Forwarded-Host:{claim}", **options)
        assert reply.seen["host"].startswith("a.test")
        return reply.seen["x-forwarded-host"].replace(reply.seen["host"], "the Host")

    await site.apply({A: "t1"}, trusted_proxies=("127.0.0.1/32",))
    assert await seen("www.test") == "the Host"
    await site.apply({A: "t1"}, trusted_proxies=("127.0.0.1/32",), forwarded_host=True)
    assert await seen("www.test:8443") == "www.test:8443"
    assert await seen("forged.test, www.test") == "www.test"
    assert await seen("www.test/path") == await seen("") == "the Host"
    assert await seen("www.test", to="[::1]") == "the Host"


@root
async def test_a_browser_is_sent_from_a_stripped_prefix_to_its_directory(site):
    await site.apply({"a.test/app,tls=off,strip-path=true;a.test/kept,tls=off": "t1"})
    html = ("-H", "Accept: text/html,application/xhtml+xml,*/*;q=0.8")
    for query, method in (("", ()), ("?a=/b?c", ()), ("?a", ("-I",))):
        reply = await site.curl(f"http://a.test/app{query}", *html, *method)
        assert (reply.status, f"location: /app/{query}\r\n" in reply.head + "\r\n") == (307, True), reply
    for path, *options in (("/app",), ("/app", *html, "-d", "x"), ("/app/", *html), ("/kept", *html)):
        assert (await site.curl(f"http://a.test{path}", *options)).task == "t1"


@root
async def test_https_routes_speak_tls_to_their_tasks_however_those_were_added(site, tmp_path):
    (pem := tmp_path / "task.pem").write_bytes(self_signed("other.test"))
    context, names = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), set()
    context.load_cert_chain(pem)
    context.sni_callback = lambda _connection, name, _context: names.add(name)
    await site.listen(9, context)
    for tasks in (DEAD, "", "another"):
        await site.apply({f"{A},protocol=https": tasks})
        assert not tasks or (await site.curl("http://a.test", "-d", "x")).seen["size"] == 1
    assert "a.test" in names


@both
async def test_a_catch_all_route_gets_only_the_hosts_without_a_route(site):
    await site.apply({"a.test/x,tls=off;*.b.test,tls=off": "t1", "*": "t2", "*/api": "t3"})
    expected = {
        "a.test/x": "t1",
        "a.test/": 404,
        "x.b.test/": "t1",
        "c.test/": "t2",
        "localhost/": "t2",
        "192.0.2.1/api/v1": "t3",
    }
    for address, outcome in expected.items():
        host, _, path = address.partition("/")
        reply = await site.get(host, f"/{path}")
        assert (reply.task or reply.status) == outcome, address


@root
async def test_a_catch_all_routes_certificate_is_for_every_name_without_its_own(site):
    pems = {"*": self_signed("a.test"), "a.test": self_signed("own.test")}
    await site.apply({"a.test": "t1", "*,tls=secret:any": "t2"}, Certificates(pems))
    for host, issuer in {"a.test": "own.test", "b.test": "a.test", "127.0.0.1": "a.test"}.items():
        reply = await site.curl(f"https://{host}", "-I", "-w", "%{certs}")
        assert (reply.status, f"Issuer:CN = {issuer}" in reply.body) == (200, True)


@root
async def test_compression_and_hsts_are_off_unless_asked_for(site):
    await site.apply({"a.test,compress=true,hsts=30d,https-redirect=false;b.test": "t1"}, certificates())
    async with site.client("https") as client:
        options = {"ssl": False, "auto_decompress": False}
        reply = await client.post("/page", **options)
        assert gzip.decompress(await reply.read()).decode() == PAGE
        assert reply.headers["Strict-Transport-Security"] == "max-age=2592000"
        async with client.get("/events", **options) as events:
            assert await events.content.readline() == b"data: first\n"
        reply = await client.get("/page", headers={"Host": "b.test"}, **options)
        assert (await reply.text(), "Strict-Transport-Security" in reply.headers) == (PAGE, False)
    assert "strict-transport-security" not in (await site.get("a.test")).head


@root
async def test_each_client_has_its_own_limit_on_requests_over_both_versions(site):
    await site.apply({f"{A},rate-limit=5/h": "t1 | 50% t3", "b.test,tls=off": "t1"})
    assert [one == 429 for one in await site.answers(7)] == [False] * 5 + [True] * 2
    assert "retry-after: 3600" in (await site.get("a.test")).head
    assert [(await site.curl("http://a.test", to="[::1]")).status, (await site.get("b.test")).status] == [
        200
    ] * 2


@root
async def test_whatever_the_proxy_refuses_is_logged_with_the_reason(site):
    routes = (
        f"{A},allow=192.0.2.1;b.test,tls=off,basic-auth={PASSWORD};c.test,tls=off,maintenance=true;"
        "d.test,tls=off,rate-limit=1/h;e.test;f.test,tls=off,idle-timeout=1s"
    )
    await site.apply({routes: "t1"})
    expected = [
        (site.get("a.test"), 403, "client's address"),
        (site.get("b.test"), 401, "password"),
        (site.get("c.test"), 503, "maintenance"),
        (site.get("d.test"), 200, ""),
        (site.get("d.test"), 429, "rate-limit"),
        (site.get("e.test"), 308, ""),
        (site.get("x.test"), 404, "no route"),
        (site.curl("https://f.test"), 421, "tls=off"),
        (site.get("f.test", "/../x"), 400, "malformed"),
        (exchange(site, b"GET /\x01 what\r\n\r\n"), 400, "malformed"),
        (site.get("f.test", "/slow"), 504, "idle-timeout"),
        (site.curl("http://f.test/slow", "-d", "x"), 504, "idle-timeout"),
        (site.curl("http://e.test:443"), 0, "TLS handshake"),
    ]
    for count, (request, status, words) in enumerate(expected, 1):
        await request
        entries = await until_logged(site, count)
        _, found, _, reason = entries[-1]
        assert (max(found, 0), words in reason, bool(reason)) == (status, True, bool(words)), entries[-1]


@root
async def test_a_request_waits_from_when_it_is_first_seen_and_not_from_its_connection_s_last(site):
    async def waiting():
        return (await site.proxy.task_counters())["t1"].waiting

    await site.apply({A: "t1"})
    async with site.client() as client:
        await (await client.get("/")).read()
        for _ in range(2):  # the second request takes the place of the first in HAProxy's memory
            await asyncio.sleep(1.2)
            site.entered.clear()
            site.release.clear()
            slow = asyncio.ensure_future(client.get("/slow"))
            await site.entered.wait()
            assert await waiting() == 0
            await asyncio.sleep(1.05)
            assert await waiting() == 1
            site.release.set()
            await (await slow).read()
