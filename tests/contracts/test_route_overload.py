"""What HAProxy tells about visitors who give up, and about the load of a route."""

import asyncio

import pytest

from swarmpy.features.routes.agent import health
from swarmpy.model.routes import Certificates
from swarmpy.model.streams.route_health import Query
from swarmpy.model.streams.traffic import GIVE_UP_MS, Outcomes
from tests.contracts.proxy_site import config, self_signed
from tests.contracts.route_sites import A, root, site

__all__ = ["site"]

TIMEOUT = 60
LONG = str(2 * GIVE_UP_MS / 1000)


async def until_logged(site, count):
    async with asyncio.timeout(TIMEOUT):
        while len(entries := [one async for one in site.proxy.access_log(follow=False)]) < count:
            await asyncio.sleep(0.05)
    return entries


@root
@pytest.mark.parametrize("protocol", ["--http1.1", "--http2"])
async def test_a_visitor_who_gives_up_while_held_is_an_error_only_in_the_history(site, protocol):
    certificates = Certificates({"a.test": self_signed("a.test")})
    await site.apply({"a.test": ""}, certificates)
    for seconds in (LONG, "0.5", LONG):
        await site.curl("https://a.test", protocol, "-m", seconds)
    entries = await until_logged(site, 3)
    assert [one for one in entries if not one.is_abandoned] == []
    gave_up = sum(one.duration_ms > GIVE_UP_MS for one in entries)
    await site.apply({"a.test;b.test,tls=off": "t1"}, certificates)  # the count outlasts a reload
    totals = (await site.proxy.counters())["web"]
    assert (totals.as_experienced().errors, totals.stable.errors) == (gave_up, 0)
    assert gave_up >= 2
    assert (await site.proxy.task_counters())["t1"].total == Outcomes()


@root
async def test_the_load_tells_streams_and_a_client_that_gives_up_from_the_others(site, monkeypatch):
    monkeypatch.setattr(health, "IDLE_INTERVAL", 0.1)
    monkeypatch.setattr(health, "LOAD_TIMEOUT", TIMEOUT)
    monitor = health.HealthMonitor(lambda: None)
    await site.proxy.apply(site.namespace, monitor.restrict(config({A: "t1 t2"})))
    streams = [await site.websocket() for _ in range(3)]
    running = asyncio.create_task(monitor.run(lambda: site.proxy))
    try:
        await asyncio.gather(*(site.curl("http://a.test/slow", "-m", LONG, to="[::1]") for _ in range(4)))
        await site.answers(5)
        await until_logged(site, 9)
        async with asyncio.timeout(TIMEOUT):
            while True:
                load = (
                    (await monitor.answer(Query(("a.test",)), frozenset(), site.proxy)).routes["a.test"].load
                )
                if load.offered > load.served > 0 and load.streams == 3:
                    break
                await asyncio.sleep(0.1)
    finally:
        for job in (running, *streams):
            job.cancel()
        await asyncio.gather(running, *streams, return_exceptions=True)
    assert (load.gave_up, load.others) == (4, Outcomes(5))


@root
async def test_requests_that_the_limit_turns_away_are_counted_for_no_task(site):
    await site.apply({f"{A},max-requests=1": "t1"})
    stream = await site.websocket()
    assert await site.answers(2) == [503, 503]
    [pool] = (await site.proxy.pool_counters()).values()
    stream.cancel()
    await asyncio.gather(stream, return_exceptions=True)
    assert (pool.refused, pool.streams, pool.tasks["t1"].total.failures) == (2, 1, 0)
