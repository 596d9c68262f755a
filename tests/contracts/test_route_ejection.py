"""The counters and probes by which tasks are ejected, and the monitor on top of them."""

import asyncio
from contextlib import suppress

import pytest

from swarmpy.features.routes.agent import health
from swarmpy.features.routes.plan import ejection
from swarmpy.model.labels.routes import parse_route
from swarmpy.model.streams.traffic import Outcomes
from swarmpy.plan.agent.tasks.answers import route_probe
from tests.contracts.proxy_site import DEAD, TASKS, config
from tests.contracts.route_sites import TIMEOUT, A, Fake, both, root, site

__all__ = ["site"]


@both
async def test_each_pool_counts_its_visitors_requests_and_no_probes(site):
    await site.apply({A: "t1 t2", "b.test,tls=off": ""})
    if isinstance(site, Fake):
        site.proxy.statuses["t2"] = 500
    else:
        site.faults[TASKS["t2"]] = "/error"
    await site.answers(4)
    probes = [route_probe(parse_route(A), "127.0.0.1", TASKS[task]) for task in ("t1", "t2")]
    assert [(await site.proxy.ask_task(probe)).status for probe in probes] == [200, 500]
    served, empty = (await site.proxy.pool_counters()).values()
    assert {key: one.total for key, one in served.tasks.items()} == {"t1": Outcomes(2), "t2": Outcomes(2, 2)}
    assert (served.received, served.is_vacant, empty.is_vacant) == (4, False, True)


@root
async def test_a_pool_whose_tasks_refuse_connections_is_vacant(site):
    await site.apply({f"{A},hold-timeout=1s": DEAD})
    assert await site.answers(1) == [503]
    [before] = (await site.proxy.pool_counters()).values()
    assert await site.answers(1) == [503]
    [after] = (await site.proxy.pool_counters()).values()
    assert (after.since(before).received, after.since(before).is_vacant) == (1, True)


@root
@pytest.mark.parametrize(("fault", "options"), [("/error", ",sticky=true"), ("/slow", ",health=/up")])
async def test_a_failing_task_is_ejected_and_returns_without_a_reload(site, monkeypatch, fault, options):
    for name, seconds in (("INTERVAL", 0.1), ("IDLE_INTERVAL", 0.1), ("PROBE_TIMEOUT", 1)):
        monkeypatch.setattr(health, name, seconds)
    monkeypatch.setattr(ejection, "MIN_BACKOFF", 0)
    monkeypatch.setattr(ejection, "PROBE_PAUSE", 0)
    monitor = health.HealthMonitor(lambda: None)
    wanted = config({A + options: "t1 t2 t3"})

    async def visit_until_served_by(*tasks):
        async with asyncio.timeout(TIMEOUT):
            while True:
                applied = monitor.restrict(wanted)
                await site.proxy.apply(site.namespace, applied)
                if tuple(server.task_id for server in applied.backends[0].servers) == tasks:
                    break
                with suppress(TimeoutError):
                    await asyncio.wait_for(site.answers(1), 0.5)
                await asyncio.sleep(0.05)
        # HAProxy's round robin may give a server that returns several requests in a row.
        assert set(await site.answers(48)) == set(tasks)

    await visit_until_served_by("t1", "t2", "t3")
    workers = await site.workers()
    running = asyncio.create_task(monitor.run(lambda: site.proxy))
    try:
        site.faults[TASKS["t2"]] = fault
        await visit_until_served_by("t1", "t3")
        site.faults.clear()
        await visit_until_served_by("t1", "t2", "t3")
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
    assert await site.workers() == workers
