"""The real HAProxy gives a page the assets of its own version."""

import asyncio
import re
from collections import Counter
from dataclasses import replace

import aiohttp
import pytest
from aiohttp import web

from swarmpy.features.routes.adapter.proxy import runtime, versions
from swarmpy.model.routes import Server
from tests.contracts.proxy_site import config
from tests.contracts.route_sites import A, site

__all__ = ["site"]
pytestmark = pytest.mark.root
PORTS = {"a1": 8101, "a2": 8102, "b1": 8103, "c1": 8104}
"""By task, whose letter is its version."""
PAGE = {"Accept": "text/html,*/*"}


async def serve(request):
    """Have /app.js and /VERSION.js. Answer anything else with the page, as the query says."""
    port = request.transport.get_extra_info("sockname")[1]
    version = next(task[0] for task in PORTS if PORTS[task] == port)
    if request.path in ("/app.js", f"/{version}.js"):
        return web.Response(text=version, content_type="text/javascript", headers={"Seen": request.raw_path})
    headers = request.query.copy()
    status = int(headers.pop("status", 200))
    return web.Response(text=version, status=status, content_type="text/html", headers=headers)


@pytest.fixture
async def browser(site):
    """Start the tasks, and yield a client that keeps cookies."""
    await (runner := web.ServerRunner(web.Server(serve), shutdown_timeout=0.1)).setup()
    for port in PORTS.values():
        (listener := site.socket()).bind(("", port))
        await web.SockSite(runner, listener).start()
    async with aiohttp.ClientSession(
        "http://127.0.0.1",
        connector=aiohttp.TCPConnector(socket_factory=lambda _address: site.socket()),
        headers={"Host": "a.test", "User-Agent": "Mozilla/5.0"},
        cookie_jar=aiohttp.CookieJar(unsafe=True),
    ) as client:
        yield client
    await runner.cleanup()


async def apply(site, tasks, names="ab", standby="", canary="", route=A, **settings):
    def servers(text):
        return tuple(Server(task, "127.0.0.1", PORTS.get(task, 9), task[0]) for task in text.split())

    plain = config({route: "| 20%" if canary else ""}, **settings)
    one = replace(plain.backends[0], servers=servers(tasks), versions=tuple(names), standby=servers(standby))
    if canary:
        one = replace(one, canary=replace(one.canary, servers=servers(canary)))
    await site.proxy.apply(site.namespace, wanted := replace(plain, backends=(one,)))
    return wanted


async def get(browser, path, headers=None):
    async with browser.get(path, headers=headers) as reply:
        reply.said = await reply.text()
        return reply


async def load_pages(browser, count):
    """Return how many pages each version gave. Its assets must come from it, with no detour."""
    pages = Counter()
    for _ in range(count):
        version = (await get(browser, "/", PAGE)).said
        pages[version] += 1
        for path in ("/app.js", f"/{version}.js"):
            asset = await get(browser, path)
            assert (asset.said, asset.history, asset.cookies) == (version, (), {})
    return pages


async def test_every_step_of_an_update_keeps_pages_whole_without_a_reload(site, browser):
    await apply(site, "a1 a2", names="")
    workers = await site.workers()
    for tasks, standby, expected in [
        ("a1 a2", "", "a"), ("a2 b1", "a1", "ab"), ("b1", "a2", "b"), ("a2", "", "a"), ("b1", "a1", "b"),
    ]:  # fmt: skip
        await apply(site, tasks, standby=standby)
        assert set(await load_pages(browser, 8)) == set(expected)
    await apply(site, "b1", names="")
    page = await get(browser, "/", PAGE)
    assert not {"set-cookie", "cache-control"} & set(map(str.lower, page.headers))
    assert not (await get(browser, "/a.js")).history
    assert await site.workers() == workers


@pytest.mark.parametrize("other_node", [False, True])
async def test_a_standby_task_gets_only_the_assets_of_its_pages(site, browser, other_node):
    await apply(site, "a1")
    await get(browser, "/", PAGE)
    if other_node:
        await site.proxy.stop()
    await apply(site, "b1", standby="a1")
    assert [(await get(browser, path)).said for path in ("/app.js", "/api", "/api")] == ["a", "b", "b"]
    await apply(site, "b1 c1", names="bc")
    assert (await get(browser, "/app.js")).said in ("b", "c")


async def test_a_node_that_lags_waits_for_the_version_of_the_page(site, browser):
    await apply(site, "b1")
    await get(browser, "/", PAGE)
    await apply(site, "a1")
    asset = asyncio.create_task(get(browser, "/app.js"))
    await asyncio.sleep(0.1)
    await apply(site, "a1 b1")
    assert (await asset).said == "b"


async def test_a_canary_keeps_its_share_of_one_clients_pages(site, browser):
    await apply(site, "a1 a2", canary="b1")
    assert await load_pages(browser, 100) == {"a": 80, "b": 20}
    for choice, version in (("always", "b"), ("never", "a")):
        assert (await get(browser, "/app.js", {"Swarmpy-Canary": choice})).said == version
        assert (await get(browser, f"/{version}.js")).content_type == "text/javascript"


async def test_no_response_has_a_cookie_and_may_be_shared(site, browser):
    await apply(site, "a1 b1")
    shared = ["public", "max-age=60", "max-age=0,s-maxage=9", "no-transform&Cache-Control=Public"]
    shared += ["no-transform&Expires=x", "private&CDN-Cache-Control=max-age=9"]
    for value in shared:
        page = await get(browser, f"/?Cache-Control={value}", PAGE)
        assert not page.cookies, value
        assert page.headers.getall("Cache-Control") == page.url.query.getall("Cache-Control")
    for query in ("", "status=304", "Cache-Control=no-cache", "Cache-Control=private,max-age=9"):
        page = await get(browser, f"/?{query}", PAGE)
        assert page.cookies, query
        assert ",".join(page.headers.getall("Cache-Control")).count("private") == 1
    assert not (await get(browser, "/app.js", PAGE)).cookies
    assert not (await get(browser, "/api")).cookies


@pytest.mark.parametrize(("route", "prefix"), [("*", ""), ("a.test/shop,strip-path=true", "/shop")])
async def test_a_hashed_asset_is_found_without_a_cookie(site, browser, route, prefix):
    await apply(site, "b1 c1", names="abc", standby="a1", route=f"{route},tls=off")
    for path in (f"/{version}.js{query}" for version in "aabbcc" for query in ("", "?status=404&x=1")):
        asset = await get(browser, prefix + path)
        assert asset.headers["Seen"] == path
        assert all(step.headers["Cache-Control"] == "no-store" for step in asset.history)
    counted = (await site.proxy.task_counters()).values()
    assert not any(one.total.errors or one.total.unanswered for one in counted), "it would fail the update"


async def test_the_redirect_and_the_cookie_work_over_http2(site, browser):
    await apply(site, "b1", standby="a1", route="a.test")
    reply = await site.curl("https://a.test/a.js?x=%2F", "--http2", "-L", "-A", "Mozilla/5.0")
    assert reply.head.startswith("HTTP/2 307")
    assert "seen: /a.js?x=%2F\r\n" in reply.body
    page = await site.curl("https://a.test/", "-H", "Accept: text/html")
    assert re.search(r"set-cookie: swarmpy-\w+-version=b;.* Secure", page.head)


async def test_an_asset_that_no_version_has_is_not_found(site, browser):
    await apply(site, "a1 b1", names="abc")  # the last never becomes ready
    asset = await get(browser, "/none.js?status=404")
    assert (asset.status, len(asset.history)) == (404, 2)
    asset = await get(browser, "/none.js?status=404", {"User-Agent": "Boto3"})
    assert (asset.status, asset.history) == (404, ())


async def test_a_dead_standby_task_fails_no_request(site, browser):
    await apply(site, "a1")
    await get(browser, "/", PAGE)
    await apply(site, "a1 b1", standby="a-dead")
    assert {(await get(browser, "/a.js")).status for _ in range(20)} == {200}


async def test_the_largest_entry_fits_the_smallest_buffer(site, browser):
    await apply(site, "b1", max_header_size=16384)
    many = " ".join(f"a{number:037}" for number in range(350))
    wanted = await apply(site, "b1", standby=many, max_header_size=16384)
    shown = await runtime.ask(site.process.socket, f"@1 show map {site.directory / versions.MAP_FILE}")
    assert runtime.parse_map(shown) == versions.entries(wanted) != {}
    assert await load_pages(browser, 1) == {"b": 1}


async def test_the_list_of_tried_versions_is_never_taken_from_the_path(site):
    wanted = config({f"{A}; a.test/admin,tls=off,allow=192.0.2.1": "t1"})
    backends = tuple(
        replace(one, servers=(replace(one.servers[0], version="a"),), versions=("a", "b"))
        for one in wanted.backends
    )
    await site.proxy.apply(site.namespace, replace(wanted, backends=backends))
    for sent, received in [
        ("/admin&swarmpy_tried=b", "/admin&swarmpy_tried=b"),
        ("/a?swarmpy_tried=b", "/a"),
        ("/a?v=1&swarmpy_tried=b", "/a?v=1"),
        ("/a?v=1?swarmpy_tried=b", "/a?v=1"),
    ]:
        reply = await site.curl(f"http://a.test{sent}", "-HSec-Fetch-Dest: script")
        assert reply.seen["path"] == received
