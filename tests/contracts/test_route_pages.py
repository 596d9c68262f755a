"""A route's own error pages, and what the access log says about a request's sender."""

import asyncio
import uuid
from dataclasses import replace

import pytest

from swarmpy.features.history.plan.request_lines import from_text, to_text
from swarmpy.model.routes import Certificates
from swarmpy.plan.http_routes.pages import MAX_PAGE_BYTES
from tests.contracts.proxy_site import DEAD, config, self_signed
from tests.contracts.route_sites import AT_ONCE, A, root, site, until_logged, until_open, versions

__all__ = ["site"]
pytestmark = root

AWKWARD = "HTTP/1.1 200 OK\r\n\r\n'\"%[path] %s ${HOME} \\ # ]] \0é\nbackend x\n".encode()
PAGE = AWKWARD.ljust(MAX_PAGE_BYTES, b".")
CERTIFICATES = Certificates({"a.test": self_signed("a.test")})


async def apply(site, label, tasks, page=PAGE, **settings):
    """Give the first route the pages, and add one without."""
    plain = config({label: tasks, "b.test,tls=off,hold-timeout=0": ""}, CERTIFICATES, **settings)
    first = replace(plain.backends[0], error_page=page, maintenance_page=page[::-1])
    await site.proxy.apply(site.namespace, replace(plain, backends=(first, plain.backends[1])))


async def entries(site, count):
    await until_logged(site, count)
    return [entry async for entry in site.proxy.access_log(follow=False)]


@versions
@pytest.mark.parametrize(
    ("options", "tasks", "path", "status"),
    [
        ("hold-timeout=0", "", "/", 503),
        ("hold-timeout=0", DEAD, "/", 503),
        ("hold-timeout=1s", DEAD, "/", 503),
        ("hold-timeout=1s", "| 100% t1", "/die", 502),
        ("hold-timeout=1s", "t1", "/die", 502),
        ("idle-timeout=1s", "t1", "/slow", 504),
    ],
)
async def test_the_proxys_own_errors_have_the_page(site, version, options, tasks, path, status):
    await apply(site, f"a.test,{options}", tasks, max_header_size=16 << 10)
    reply = await site.curl(f"https://a.test{path}", version)
    assert (reply.status, reply.body.encode() == PAGE) == (status, True)
    assert {"content-type: text/html", "cache-control: no-store"} <= set(reply.head.lower().splitlines())


async def test_a_full_queue_has_the_page(site):
    await apply(site, f"{A},max-requests=1", "t1")
    slow = asyncio.create_task(site.get("a.test", "/slow"))
    await site.entered.wait()
    reply = await site.get("a.test")
    site.release.set()
    assert (reply.status, reply.body.encode() == PAGE, (await slow).status) == (503, True, 200)


async def test_a_page_is_for_its_route_and_not_for_the_applications_errors(site):
    await apply(site, A, "t1")
    assert ((reply := await site.get("a.test", "/error")).status, reply.body) == (500, "")
    assert ((reply := await site.get("b.test")).status, len(reply.body) < 200) == (503, True)
    await apply(site, f"{A},maintenance=true", "t1", b"won kcab")
    assert ((reply := await site.get("a.test")).status, reply.body) == (503, "back now")
    await apply(site, AT_ONCE, "", b"")
    assert "Service Unavailable" in (await site.get("a.test")).body
    assert list(site.directory.glob("page-*")) == []


async def test_a_request_keeps_its_id_or_gets_one(site):
    await site.apply({A: "t1"})
    own = "a, b " + "x" * 100
    kept = await site.curl("http://a.test/", "-H", f"X-Request-ID: {own}")
    given = [(await site.get("a.test")).seen["x-request-id"] for _ in range(2)]
    assert (kept.seen["x-request-id"], len(set(map(uuid.UUID, given)))) == (own, 2)
    assert sorted(one.request_id for one in await entries(site, 3)) == sorted([own[:64], *given])


async def test_a_held_request_keeps_its_sender_across_a_reload(site):
    await site.apply({A: ""})
    held = asyncio.create_task(site.curl("http://a.test/", "-A", "patient"))
    await until_open(site, 1)
    await site.apply({A: "t1", "b.test": "t2"})
    seen = (await held).seen["x-request-id"]
    assert [(one.request_id, one.user_agent) for one in await entries(site, 1)] == [(seen, "patient")]


@pytest.mark.parametrize(
    ("sent", "logged"),
    [
        ("Mozilla/5.0 (X11, Linux)", "Mozilla/5.0 (X11, Linux)"),
        ('a|b} {"c"\t 200 1B 1ms x.y é', 'a|b} {"c"\\x09 200 1B 1ms x.y \\xc3\\xa9'),
        ("|" * 3000, "|" * 200),
    ],
    ids=["browser", "awkward", "long"],
)
async def test_the_sender_is_logged_as_text_without_a_query(site, sent, logged):
    await site.apply({A: "t1"})
    await site.curl("http://a.test/x?y", "-A", sent, "-e", "https://r.test/in?token=hidden")
    await site.curl("http://a.test/x", "-A", sent, "-e", sent, "-H", f"X-Request-ID: {sent}")
    first, second = sorted(await entries(site, 2), key=lambda one: one.at)
    assert (first.user_agent, first.referrer) == (logged, "https://r.test/in")
    for entry in (first, second):
        assert (entry.path, entry.status, from_text(entry.at, to_text(entry))) == ("/x", 200, entry)
