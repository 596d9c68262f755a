"""The problem of an overloaded route: nodes' monitors and the leader, in virtual time.

The application works through its requests in order, also those whose visitors have left.
"""

import asyncio
import heapq
import random
import re
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.agent.health import HealthMonitor
from swarmpy.features.routes.plan import health
from swarmpy.features.routes.plan.health_problems import health_problems
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.model.labels.routes import LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.specs import SECOND
from swarmpy.plan.network import tables
from swarmpy.plan.problem_types import Facts
from swarmpy.sim.fakes.routes.proxy import SimProxy
from swarmpy.sim.runtime.loop import SimLoop
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import PlanHarness, make_node, spec
from tests.sim.selection import combinations

EVENT_LOOP = SimLoop
TASKS = 3
ROUTE = "shop.test,port=80,tls=off"
QUEUE_TIME = 2
"""Seconds for which the proxy's own queue delays a request under `max-requests`."""


class RefusingProxy(SimProxy):
    """Also reports that `max-requests` has turned this many requests away."""

    refused = 0

    async def pool_counters(self):
        return {
            key: replace(one, refused=self.refused) for key, one in (await super().pool_counters()).items()
        }


class Shop(PlanHarness):
    def __init__(self):
        super().__init__(*(make_node(name, role=Role.MANAGER) for name in "abc"))
        self.ingress = self.create_ingress()
        self.clock = asyncio.get_running_loop().time
        self.chance = random.Random(1)
        self.proxies = {node.id: RefusingProxy() for node in self.state.nodes}
        self.monitors = {key: HealthMonitor(lambda: None) for key in self.proxies}
        self.jobs, self.reports, self.seen = [], {}, []
        self.entries, self.timeout, self.page_time, self.clients = 1, (8, 8), 0.5, 200
        self.refusals = 0
        self.set_workers(2)

    def set_workers(self, per_task):
        self.free_at = [0.0] * per_task * TASKS

    def spawn(self, job):
        self.jobs.append(asyncio.create_task(job))

    def admit(self, command):
        self.put(*ADMIT_STEP(self.now, self.state, command, None)[0])
        self.plan()

    def web(self, route):
        return spec("web", TASKS, Labels={NAMESPACE_LABEL: "shop", LABEL: route, dependencies.LABEL: "db"})

    async def start(self):
        self.admit(c.CreateService(id="db", spec=spec("db", 1, Labels={NAMESPACE_LABEL: "shop"})))
        self.run_agents()
        self.admit(c.CreateService(id="web", spec=self.web(ROUTE)))
        self.run_agents()
        await self.configure()
        for key, proxy in self.proxies.items():
            self.spawn(self.monitors[key].run(lambda proxy=proxy: proxy))

    async def set_limit(self, limit):
        limited = self.web(f"{ROUTE},max-requests={limit}")
        self.admit(c.UpdateService(service="web", version=self.state.services["web"].version, spec=limited))
        await self.configure()

    async def configure(self):
        config = proxy_config(tables.build_table(self.state, self.state.networks[self.ingress]), None)
        for key, proxy in self.proxies.items():
            await proxy.apply("", self.monitors[key].restrict(config))

    @property
    def problems(self):
        return list(health_problems(Facts(self.now, self.now, self.state, None, frozenset(), {})))

    async def request(self, seconds, timeout, client):
        proxy = self.chance.choice(list(self.proxies.values())[: self.entries])
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout):
                await proxy.request("shop.test", seconds=seconds, client=f"192.0.2.{client}")

    async def visit(self):
        done = max(heapq.heappop(self.free_at), self.clock()) + self.page_time * self.chance.uniform(0.8, 1.2)
        heapq.heappush(self.free_at, done)
        await self.request(
            done - self.clock(), self.chance.uniform(*self.timeout), self.chance.randrange(self.clients)
        )

    async def arrive(self, rate, visitor):
        while rate:
            await asyncio.sleep(self.chance.expovariate(rate))
            self.spawn(visitor())

    async def run(self, seconds, rate):
        """Send visitors, and survey the nodes as the leader does."""
        arrivals = asyncio.create_task(self.arrive(rate, self.visit))
        for _ in range(seconds // 5):
            for _ in range(5):
                self.proxies["node-a"].refused += self.refusals
                await asyncio.sleep(1)
            self.now += 5 * SECOND
            query = health.next_query(self.state, self.reports)
            self.reports = {
                key: await self.monitors[key].answer(query, frozenset(), proxy)
                for key, proxy in self.proxies.items()
            }
            for command in health.plan(self.now, self.state, health.Survey(query, self.reports)):
                self.admit(command)
            self.seen += self.problems
        arrivals.cancel()

    @property
    def limit(self):
        [problem] = self.problems
        command = r"run 'swarmpy service update --route-add shop\.test,max-requests=(\d+) web'"
        return int(re.match(command, problem.fix)[1])


@pytest.fixture
async def shop():
    made = Shop()
    await made.start()
    yield made
    for job in made.jobs:
        job.cancel()
    ended = await asyncio.gather(*made.jobs, return_exceptions=True)
    assert [one for one in ended if isinstance(one, Exception)] == []


@pytest.mark.parametrize(
    ("entries", "workers", "page_time", "before", "spike", "timeout", "clients"),
    combinations(
        [1, 3],
        [
            (2, 0.5, 0.5, 2.5, (8, 8), 200),
            (2, 0.5, 0, 2.5, (8, 8), 1),
            (2, 0.25, 0.05, 3, (6, 6), 1),
            (2, 0.5, 0.8, 2, (6, 12), 200),
            (8, 0.5, 0.3, 2, (8, 8), 200),
            (4, 2, 0.5, 3, (10, 10), 200),
            (2, 0.5, 0.2, 10, (8, 8), 200),
        ],
    ),
)
async def test_a_spike_is_reported_within_a_minute_with_a_limit_that_fits(
    shop, entries, workers, page_time, before, spike, timeout, clients
):
    shop.entries, shop.page_time, shop.timeout, shop.clients = entries, page_time, timeout, clients
    shop.set_workers(workers)
    capacity = TASKS * workers / page_time
    await shop.run(60, before * capacity)
    await shop.run(55, spike * capacity)
    [problem] = shop.problems
    assert (problem.kind, problem.delay, "add replicas" in problem.fix) == ("overload", 0, True)
    offered, served, earlier = map(float, re.findall(r"\d+\.\d", problem.detail))
    assert (offered, earlier) == (pytest.approx(spike * capacity, rel=0.25), pytest.approx(capacity, rel=0.3))
    assert served < capacity / 2
    in_progress = shop.limit * entries
    assert in_progress >= workers, "no worker is idle"
    assert QUEUE_TIME + in_progress / workers * page_time < timeout[0], "nobody gives up"


async def test_the_problem_lasts_as_long_as_the_backlog_and_knows_when_its_advice_was_taken(shop):
    await shop.run(60, 6)
    await shop.run(400, 14)
    limit = shop.limit
    await shop.set_limit(limit)
    assert shop.problems[0].fix.startswith(f"max-requests={limit} is set")
    await shop.run(130, 2)
    assert shop.problems == []
    assert {(one.key, one.detail) for one in shop.seen} == {(shop.seen[0].key, shop.seen[0].detail)}


async def test_a_limit_that_keeps_turning_visitors_away_is_a_warning(shop):
    await shop.run(55, 30)
    await shop.set_limit(shop.limit)
    shop.set_workers(2)
    shop.refusals = 18
    await shop.run(80, 10)
    [problem] = shop.problems
    assert (problem.kind, problem.severity) == ("overload", "warning")
    assert list(map(float, re.findall(r"\d+\.\d", problem.detail))) == pytest.approx([28, 10], rel=0.2)
    assert {one.key for one in shop.seen} == {problem.key}
    shop.refusals = 0
    await shop.run(25, 6)
    assert shop.problems == []


async def test_the_limit_leaves_room_for_long_polls(shop):
    async def poll():
        while True:
            await shop.request(shop.chance.uniform(20, 40), 60, 1)

    for _ in range(60):
        shop.spawn(poll())
    await shop.run(90, 6)
    await shop.run(55, 30)
    assert 60 / TASKS + 2 <= shop.limit <= 60 / TASKS + 10


@pytest.mark.parametrize("rate", [6, 20], ids=["as before", "with reloads"])
async def test_a_locked_database_is_named_and_neither_replicas_nor_a_limit_are_advised(shop, rate):
    await shop.run(60, 6)
    shop.free_at = [shop.clock() + 300 for _ in shop.free_at]
    await shop.run(10, 6)
    await shop.run(40, rate)
    [problem] = shop.problems
    assert (problem.kind, "'swarmpy service logs db'" in problem.fix) == ("route", True)
    assert not re.search("replicas|max-requests", problem.fix)


async def test_a_site_that_has_slowed_down_gets_a_limit_but_no_advice_to_scale(shop):
    await shop.run(60, 9)
    shop.page_time = 1.3
    await shop.run(55, 9)
    assert 2 <= shop.limit <= 4
    assert "slowed down" in shop.problems[0].fix
    assert "replicas" not in shop.problems[0].fix


@pytest.mark.parametrize(("entries", "timeout"), [(3, 0.2), (3, 3), (1, 30)])
@pytest.mark.parametrize(("rate", "page_time", "clients"), [(3, 0.5, 1), (0.5, 0.5, 200), (1, 2, 200)])
async def test_one_client_that_abandons_its_requests_raises_no_problem(
    shop, entries, timeout, rate, page_time, clients
):
    shop.entries, shop.page_time, shop.clients = entries, page_time, clients
    await shop.run(30, rate)
    shop.spawn(shop.arrive(5, lambda: shop.request(60, timeout, 0)))
    await shop.run(150, rate)
    assert shop.seen == []


async def test_a_page_that_hangs_for_everyone_is_a_failing_route_and_no_overload(shop):
    await shop.run(30, 3)
    shop.spawn(shop.arrive(8, lambda: shop.request(60, 8, shop.chance.randrange(200))))
    await shop.run(100, 3)
    assert {one.kind for one in shop.seen} == {"route"}


async def test_a_busy_site_with_short_bursts_is_no_problem(shop):
    for _ in range(4):
        await shop.run(50, 7)
        await shop.run(5, 36)
    assert shop.seen == []
