"""Contract tests for the route options `max-requests` and `deny`, on HAProxy."""

import asyncio
import os
import signal
from contextlib import contextmanager
from dataclasses import replace

import pytest

from swarmpy.features.routes.adapter.proxy import lent_slots
from swarmpy.features.routes.adapter.proxy.backends import QUEUE_TIMEOUT
from swarmpy.model.routes import Certificates
from tests.contracts.proxy_site import DEAD, config, self_signed
from tests.contracts.route_sites import (
    OTHER,
    A,
    hold,
    outcomes,
    root,
    site,
    until_logged,
    until_open,
    versions,
)

__all__ = ["site"]

pytestmark = root
ONE = f"{A},max-requests=1"
BUSY = "the tasks had the route's max-requests in progress for too long"


async def occupy(site, *options, url="http://a.test/slow"):
    """Start a request that keeps its slot until `site.release`."""
    site.entered.clear()
    request = asyncio.create_task(site.curl(url, *options))
    await site.entered.wait()
    return request


async def test_denied_clients_get_403_even_if_they_are_allowed(site):
    routes = f"{A},allow=192.0.2.0/24,deny=192.0.2.7,deny=2001:db8::/32; b.test,tls=off,deny=2001:db8::/32"
    await site.apply({routes: "t1"}, trusted_proxies=("127.0.0.1",))
    cases = [("a", "192.0.2.6"), ("a", "192.0.2.7"), ("b", "192.0.2.7"), ("b", "2001:db8::1")]
    replies = [await site.curl(f"http://{host}.test", "-H", f"X-Forwarded-For: {ip}") for host, ip in cases]
    assert [reply.status for reply in replies] == [200, 403, 200, 403]


@pytest.mark.parametrize(
    ("added", "options"),
    [
        (False, ""),
        (True, ",hold-timeout=0"),
        pytest.param(True, "", marks=pytest.mark.full),
        pytest.param(False, ",hold-timeout=0", marks=pytest.mark.full),
    ],
)
async def test_a_request_beyond_the_limit_waits_and_then_gets_503(site, added, options):
    route = f"{A},max-requests=2{options}"
    await site.apply({route: "t2" if added else "t1"})
    await site.apply({route: "t1"})
    slow = [await occupy(site), await occupy(site)]
    bodies = ((), ("-d", "x"), ("-H", "Expect:", "-d", "x" * 100_000))
    for reply in await asyncio.gather(*(site.curl("http://a.test", *body) for body in bodies)):
        assert (reply.status, "retry-after: 5" in reply.head.lower()) == (503, True)
    assert await until_logged(site, 3) == [("/", 503, "", BUSY)] * 3
    waiting = [asyncio.create_task(site.curl("http://a.test", *body)) for body in bodies]
    await until_open(site, 5)
    site.release.set()
    assert [(await one).task for one in slow + waiting] == ["t1"] * 5
    assert await outcomes(site, "t1") == (5, 0, 0)


async def test_the_limit_can_be_set_changed_and_lifted(site):
    await site.apply({A: "t1"})
    await site.apply({ONE: "t1"})
    slow = [await occupy(site)]
    assert (await site.get("a.test")).status == 503
    for route in (f"{A},max-requests=3", A):
        await site.apply({route: "t1"})
        slow.append(await occupy(site))
        assert (await site.get("a.test")).status == 200
    site.release.set()
    assert [(await one).status for one in slow] == [200] * 3


@pytest.mark.parametrize("options", ["", ",hold-timeout=0", ",sticky=true"])
async def test_the_limit_holds_through_reloads(site, options):
    route = f"{A},max-requests=2{options}"
    await site.apply({route: "t1"})
    slow = []
    for other in ("b", "c"):
        slow.append(await occupy(site))
        await site.apply({route: "t1", f"{other}.test,tls=off": "t2"})
    assert (await site.get("a.test")).status == 503
    waiting = asyncio.create_task(site.get("a.test"))
    await until_open(site, 1)
    site.release.set()
    assert [(await one).status for one in (*slow, waiting)] == [200] * 3


@contextmanager
def stalled(pid):
    """Give a process no CPU time, as an overloaded machine may."""
    os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(pid, signal.SIGCONT)


async def reload_only(site, routes):
    """Start to apply `routes`, and return that job once the new worker runs."""
    before = await site.workers()
    job = asyncio.create_task(site.apply(routes))
    while not await site.proxy._has_loaded(site.proxy._written.generation, before[0]):
        await asyncio.sleep(0.05)
    return job


@pytest.mark.parametrize("options", ["", pytest.param(",hold-timeout=0", marks=pytest.mark.full)])
@pytest.mark.parametrize(("used", "status"), [(2, 503), (1, 200)], ids=["full", "below"])
async def test_a_new_worker_waits_until_a_slow_old_one_has_told_its_slots(site, options, used, status):
    route = f"{A},max-requests=2{options}"
    await site.apply({route: "t1"})
    slow = [await occupy(site) for _ in range(used)]
    await site.apply({route: "t1", **OTHER})
    with stalled((await site.workers())[1]):
        reloading = await reload_only(site, {route: "t1"})
        waiting = asyncio.create_task(site.get("a.test"))
        await asyncio.sleep(QUEUE_TIMEOUT + 0.5)
        assert not waiting.done()
    await reloading
    assert (await waiting).status == status
    site.release.set()
    assert [(await one).status for one in slow] == [200] * used


@pytest.mark.parametrize("options", ["", ",hold-timeout=0"])
async def test_a_request_whose_body_arrives_after_a_reload_stays_within_the_limit(site, options):
    route = f"{ONE}{options}"
    await site.apply({route: "t1"})
    (client := site.socket()).connect(("127.0.0.1", 80))
    reader, writer = await asyncio.open_connection(sock=client)
    writer.write(b"POST /slow HTTP/1.1\r\nHost: a.test\r\nContent-Length: 1\r\n\r\n")
    await until_open(site, 1)
    await site.apply({route: "t1", **OTHER})
    other = asyncio.create_task(site.get("a.test", "/slow"))
    await asyncio.sleep(0.5)
    writer.write(b"x")
    await site.entered.wait()
    await asyncio.sleep(0.5)
    assert site.slow_requests == 1
    site.release.set()
    assert b" 200 " in await reader.readline()
    writer.close()
    await other


async def test_a_slot_that_an_old_worker_has_freed_is_used_however_late_that_is_known(site, monkeypatch):
    monkeypatch.setattr(lent_slots, "MIN_INTERVAL", 2 * QUEUE_TIMEOUT)
    await site.apply({ONE: "t1"})
    slow = await occupy(site)
    await site.apply({ONE: "t1", **OTHER})
    await asyncio.sleep(0.5)
    site.release.set()
    await slow
    assert (await site.get("a.test")).status == 200


async def test_after_a_reload_requests_go_to_the_task_with_a_free_slot(site):
    await site.apply({ONE: "t1"})
    slow = await occupy(site)
    await site.apply({ONE: "t1 t2", "b.test,tls=off": "t2"})
    assert [(await site.get("a.test")).task for _ in range(4)] == ["t2"] * 4
    site.release.set()
    assert (await slow).status == 200


@pytest.mark.parametrize("has_versions", [False, True])
async def test_a_new_task_takes_requests_from_the_queue(site, has_versions):
    def with_tasks(tasks):
        found = config({ONE: tasks})
        [backend] = found.backends
        return replace(found, backends=(replace(backend, versions=("v1", "v2")),)) if has_versions else found

    await site.proxy.apply(site.namespace, with_tasks("t1"))
    slow = await occupy(site)
    waiting = asyncio.create_task(site.get("a.test"))
    await until_open(site, 2)
    await site.proxy.apply(site.namespace, with_tasks("t1 t2"))
    assert (await waiting).task == "t2"
    site.release.set()
    await slow


async def test_an_open_stream_takes_a_slot(site):
    await site.apply({ONE: "t1"})
    websocket = await site.websocket()
    assert (await site.get("a.test")).status == 503
    websocket.cancel()
    assert (await site.get("a.test")).status == 200


async def test_a_sticky_client_waits_for_its_own_task_which_is_not_blamed(site):
    await site.apply({f"{ONE},sticky=true": "t1 t2"})
    first = await site.get("a.test")
    cookie = ("-b", first.head.lower().partition("set-cookie: ")[2].partition(";")[0])
    slow = await occupy(site, *cookie)
    queued = asyncio.create_task(site.curl("http://a.test", *cookie))
    while not queued.done():
        assert (await site.proxy.task_counters())[first.task].waiting <= 1
        await asyncio.sleep(0.1)
    assert queued.result().status == 503
    assert (await site.get("a.test")).task not in ("", first.task)
    site.release.set()
    assert (await slow).task == first.task
    assert await outcomes(site, first.task) == (2, 0, 0)


async def test_a_canary_has_slots_of_its_own(site):
    await site.apply({ONE: "t1 | 0% t2"})
    slow = await occupy(site)
    assert await site.answers(1, preview=True) == ["t2"]
    site.release.set()
    assert (await slow).task == "t1"


@pytest.mark.parametrize("gap", ["no task", "reload", "behind"])
async def test_held_requests_go_on_a_few_at_a_time_and_outlast_the_queue_timeout(site, gap):
    route = f"{A},max-requests=2"
    if gap == "behind":
        await hold(site, {route: "t1"})
    else:
        await site.apply({route: ""})
    held = [asyncio.create_task(site.get("a.test", "/slow")) for _ in range(8)]
    await until_open(site, 8)
    await site.apply({route: "t1", **(OTHER if gap == "reload" else {})})
    while site.slow_requests < 2:  # a request that sees a free slot and then loses it gets the usual timeout
        site.entered.clear()
        await site.entered.wait()
    if gap != "reload":  # the new worker has seen no gap
        held.append(asyncio.create_task(site.get("a.test")))
    await asyncio.sleep(2.5)
    assert site.slow_requests == 2
    site.release.set()
    assert [(await one).task for one in held] == ["t1"] * len(held)


@pytest.mark.parametrize("cause", ["removed", "crashed"])
async def test_queued_requests_are_held_when_a_gap_begins(site, cause):
    listener = await site.listen(9)
    await site.apply({ONE: DEAD})
    slow = await occupy(site, "-H", "Connection: close", url="http://a.test/slow?close")
    queued = [asyncio.create_task(site.curl("http://a.test", "-d", "x")) for _ in range(3)]
    await until_open(site, 4)
    if cause == "removed":
        await site.apply({ONE: ""})
    else:
        await listener.stop()
    site.release.set()
    await slow
    await asyncio.sleep(2.5)
    await site.apply({ONE: "t2"})
    assert [(await one).task for one in queued] == ["t2"] * 3


@versions
@pytest.mark.parametrize(
    ("size", "sticky"),
    [
        (1, False),
        (16_000, True),
        (100_000, False),
        pytest.param(1, True, marks=pytest.mark.full),
        pytest.param(16_000, False, marks=pytest.mark.full),
        pytest.param(100_000, True, marks=pytest.mark.full),
    ],
)
async def test_a_queued_request_whose_client_has_left_is_not_passed_on(site, version, size, sticky):
    route = f"a.test,max-requests=1,sticky={str(sticky).lower()}"
    await site.apply({route: "t1 t2" if sticky else "t1"}, Certificates({"a.test": self_signed("a.test")}))
    head = (await site.curl("https://a.test")).head.lower()
    cookie = ("-b", head.partition("set-cookie: ")[2].partition(";")[0] or "a=b")
    slow = await occupy(site, *cookie, url="https://a.test/slow")
    options = (version, *cookie, "-H", "Expect:", "-d", "x" * size)
    leaving = await site.start_curl("https://a.test/die", *options)
    await until_open(site, 2)
    await asyncio.sleep(0.3)  # for the rest of the body
    leaving.terminate()
    await leaving.communicate()
    await asyncio.sleep(0.1)
    site.release.set()
    await slow
    assert (await site.curl("https://a.test/", *options)).seen["size"] == size
    await until_logged(site, 4)
    assert site.fatal == []


@versions
async def test_a_queued_request_whose_task_dies_is_not_repeated(site, version):
    await site.apply({"a.test,max-requests=1": "t1"}, Certificates({"a.test": self_signed("a.test")}))
    slow = await occupy(site, url="https://a.test/slow")
    queued = asyncio.create_task(site.curl("https://a.test/die", version, "-d", "x"))
    await until_open(site, 2)
    site.release.set()
    assert [(await slow).status, (await queued).status, site.fatal] == [200, 502, ["POST"]]
