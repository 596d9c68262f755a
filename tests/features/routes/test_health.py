"""Ejection, replacement and the problems of failing routes: nodes' monitors and the leader, in virtual time."""

import asyncio
import json
import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.features.history.plan.route_events import route_events
from swarmpy.features.routes.agent.health import HealthMonitor
from swarmpy.features.routes.plan import health
from swarmpy.features.routes.plan.health_problems import health_problems
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.ejection import REPLACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import Facts
from swarmpy.sim.fakes.routes.proxy import SimProxy
from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster, mounting
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import make_node

EVENT_LOOP = SimLoop
ROUTE = "shop.test,port=80,tls=off"


class Site(Cluster):
    """Three nodes. Visitors enter at the first, as with a floating address, and wait for 5 s."""

    def __init__(self):
        super().__init__(*(make_node(name) for name in "abc"))
        self.proxies = {node.id: SimProxy() for node in self.state.nodes}
        self.monitors = {key: HealthMonitor(lambda: None) for key in self.proxies}
        self.entry = self.proxies["node-a"]
        self.statuses, self.hanging = {}, set()
        self.page_fails = lambda _task: False
        """Whether a task fails a visitor's request, although it passes probes."""
        self.failed = 0
        self.events, self.notified, self.ever_ejected, self.jobs = [], [], set(), []
        self._first_seen, self._reports = {}, {}
        self._planned = None, None
        for key, proxy in self.proxies.items():
            proxy.statuses, proxy.hanging = self.statuses, self.hanging
            self.spawn(self.monitors[key].run(lambda proxy=proxy: proxy))
        self.set_labels({REPLACE_LABEL: "on"})

    def spawn(self, job):
        self.jobs.append(asyncio.create_task(job))

    def admit(self, command):
        before = self.state
        self.put(*ADMIT_STEP(self.now, self.state, command, None)[0])
        self.events += [event.text for event in route_events(before, self.state)]
        self.plan()

    def set_labels(self, labels):
        self.admit(c.UpdateCluster(version=self.state.cluster.version, spec=json.dumps({"Labels": labels})))

    async def start(self, options="", replicas=3, **extra):
        self.deploy("web", ROUTE + options, replicas, **extra)
        self.run_agents()
        await self.run(10)
        return self.replicas

    @property
    def replicas(self):
        return [task.id for task in sorted(self.running("web"), key=lambda task: task.slot)]

    @property
    def ejected(self):
        return set(self.replicas) - {server.task_id for server in self.entry.config.backends[0].servers}

    @property
    def problems(self):
        return list(health_problems(Facts(self.now, self.now, self.state, None, frozenset(), {})))

    async def _visit(self):
        status = 0
        self.entry.statuses = {key: 500 for key in self.replicas if self.page_fails(key)} | self.statuses
        asyncio.get_running_loop().call_soon(setattr, self.entry, "statuses", self.statuses)
        with suppress(TimeoutError):
            async with asyncio.timeout(5):
                status = (await self.entry.request("shop.test")).status
        self.failed += status != 200

    async def run(self, seconds, rate=2):
        """Return how many requests failed."""
        before = self.failed
        for _ in range(seconds):
            if self._planned[0] is not self.state:
                self._planned = self.state, proxy_config(self.table(), None)
            for key, proxy in self.proxies.items():
                await proxy.apply("", self.monitors[key].restrict(self._planned[1]))
            self.ever_ejected |= self.ejected
            await asyncio.sleep(0.37)
            for _ in range(rate):
                self.spawn(self._visit())
            await asyncio.sleep(0.63)
            self.now += SECOND
            if self.now // SECOND % 5 == 0:
                await self.lead()
        return self.failed - before

    async def lead(self):
        self.plan()
        self.run_agents()
        query = health.next_query(self.state, self._reports)
        self._reports = {
            key: await self.monitors[key].answer(query, await proxy.busy_tasks(), proxy)
            for key, proxy in self.proxies.items()
        }
        for command in health.plan(self.now, self.state, health.Survey(query, self._reports)):
            self.admit(command)
        self._first_seen = {one.key: self._first_seen.get(one.key, self.now) for one in self.problems}
        for problem in self.problems:
            if 0 <= self.now - self._first_seen[problem.key] - problem.delay < 5 * SECOND:
                self.notified.append(problem.kind)


@pytest.fixture
async def site():
    made = Site()
    yield made
    for job in made.jobs:
        job.cancel()
    ended = await asyncio.gather(*made.jobs, return_exceptions=True)
    assert [one for one in ended if isinstance(one, Exception)] == []


@pytest.mark.parametrize(("hangs", "kept_for"), [(False, 30), (True, 270)])
async def test_a_failing_replica_is_ejected_reported_and_then_replaced(site, hangs, kept_for):
    first, sick, third = await site.start()
    site.hanging.add(sick) if hangs else site.statuses.update({sick: 500})
    assert await site.run(25)
    assert await site.run(kept_for) == 0
    assert site.ejected == {sick}
    assert await site.run(60) == 0
    assert (site.replicas[::2], sick in site.replicas, len(site.replicas)) == ([first, third], False, 3)
    assert site.state.tasks[sick].status.err.startswith("ejected from its route: GET shop.test/ on port 80")
    assert (site.notified, site.problems) == (["replica"], [])
    assert [text.split()[-1] for text in site.events[:2]] == ["ejected", "replaced"]
    site.remove("web")
    await site.lead()
    assert not len(site.state.route_health)


@pytest.mark.parametrize(
    ("order", "state"), [("start-first", TaskState.RUNNING), ("stop-first", TaskState.READY)]
)
async def test_the_replacement_follows_the_update_order(site, order, state):
    sick, *_ = await site.start(UpdateConfig={"Order": order})
    site.statuses[sick] = 500
    site.run_agents = lambda: None
    await site.run(90)
    assert [task.desired for task in site.tasks() if task.replaces == sick] == [state]
    assert sick in site.replicas


async def test_half_stay_in_service_and_are_replaced_one_at_a_time(site):
    _, *sick = await site.start()
    site.statuses.update(dict.fromkeys(sick, 500))
    await site.run(50)
    assert len(site.ejected) == 1
    await site.run(60)
    assert len(set(sick) & set(site.replicas)) == 1
    await site.run(90)
    assert await site.run(10) == 0
    assert set(sick).isdisjoint(site.replicas)


async def test_replacing_stops_if_it_does_not_help(site):
    await site.start()
    for _ in range(3):
        site.statuses[site.replicas[0]] = 500
        await site.run(100)
    site.now += 7200 * SECOND
    await site.run(10)
    assert len(site.tasks()) == 4
    assert "has not helped" in site.problems[0].detail


async def test_replacements_count_as_restart_attempts(site):
    await site.start(template={"RestartPolicy": {"MaxAttempts": 1}})
    for _ in range(2):
        site.now += 7200 * SECOND
        site.statuses[site.replicas[0]] = 500
        await site.run(100)
    assert len(site.tasks()) == 4
    assert "restart policy" in site.problems[0].detail


@pytest.mark.parametrize(
    ("template", "setting", "reason"),
    [
        ({"RestartPolicy": {"Condition": "none"}}, "on", "restart policy"),
        (mounting(Type="volume"), "on", "only writer"),
        (mounting(Type="bind", Source="/srv"), "on", "only writer"),
        ({}, "off", "--replace-ejected off"),
    ],
)
async def test_a_task_that_may_not_be_replaced_is_reported(site, template, setting, reason):
    site.set_labels({REPLACE_LABEL: setting})
    tasks = await site.start(template=template)
    site.statuses[tasks[0]] = 500
    await site.run(100)
    assert (site.replicas, site.ejected, site.notified) == (tasks, {tasks[0]}, ["replica"])
    assert reason in site.problems[0].detail


async def test_a_failure_that_only_another_node_sees_replaces_nothing(site):
    tasks = await site.start()
    site.entry.hanging = {next(task.id for task in site.tasks() if task.node_id == "node-b")}
    await site.run(400, rate=1)
    assert (site.replicas, site.ejected, site.notified) == (tasks, site.entry.hanging, [])


async def test_a_task_behind_a_broken_path_is_not_replaced(site):
    tasks = await site.start()
    node = site.state.nodes["node-b"]
    paths = (BrokenPath("node-c", peer_answers=True),)
    site.put(Put(replace(node, description=replace(node.description, broken_paths=paths))))
    site.statuses.update({task.id: 500 for task in site.state.tasks_on(node.id)})
    await site.run(100)
    assert site.replicas == tasks
    assert "broken network path" in site.problems[0].detail


async def test_an_ejected_task_returns_when_its_siblings_go_or_fail_too(site):
    sick, other = await site.start(replicas=2)
    for status, ejected in ((200, {sick}), (500, set()), (200, {sick})):
        site.statuses.update({sick: 500, other: status})
        await site.run(20)
        assert site.ejected == ejected
    site.report(site.state.tasks[other], TaskState.FAILED)
    await site.run(1)
    assert site.ejected == set()


async def test_a_worker_that_is_often_busy_returns_soon_each_time(site):
    busy, *_ = await site.start()
    for _ in range(5):
        site.hanging.add(busy)
        await site.run(25, rate=1)
        site.hanging.clear()
        await site.run(30, rate=1)
        assert site.ejected == set()
    assert (site.ever_ejected, site.notified) == ({busy}, [])


async def test_the_backoff_ends_when_the_siblings_are_overloaded(site):
    outlier, *others = await site.start()
    site.page_fails = lambda task: task == outlier
    await site.run(130)
    site.page_fails = lambda _task: False
    site.hanging.update(others)
    await site.run(25)
    assert outlier not in site.ejected


async def test_a_task_is_not_compared_with_another_version(site):
    old = await site.start()
    site.deploy("web", ROUTE, 3, image="app:2", UpdateConfig={"Parallelism": 1, "Delay": 600 * SECOND})
    await site.run(20)
    [new] = set(site.replicas) - set(old)
    site.statuses[new] = 500
    await site.run(30)
    assert new not in site.ejected


async def test_the_judges_of_updates_see_what_an_ejected_task_would_have_failed(site):
    sick, healthy, _ = await site.start()
    site.statuses[sick] = 500
    failed = await site.run(45)
    avoided = site.monitors["node-a"].avoided_failures
    assert (failed + avoided(sick).total.failures, avoided(healthy).total.failures) == (
        pytest.approx(30, abs=3),
        0,
    )


async def test_a_task_that_passes_its_probe_is_ejected_with_backoff_and_never_replaced(site):
    tasks = await site.start()
    site.page_fails = lambda task: task == tasks[1]
    await site.run(30)
    assert 0 < await site.run(700) < 14
    assert (site.replicas, site.ever_ejected) == (tasks, {tasks[1]})
    assert "replica" in site.notified


@pytest.mark.parametrize("share", [0.1, 0.3])
async def test_a_broken_url_and_long_polls_eject_nothing(site, share):
    await site.start()
    chance = random.Random(1)
    site.page_fails = lambda _task: chance.random() < share
    for _ in range(30):
        site.spawn(site.entry.request("shop.test", seconds=50))
        await site.run(10, rate=chance.choice((1, 5)))
    assert site.ever_ejected == set()
    assert site.notified == ([] if share < 0.2 else ["route"])


@pytest.mark.parametrize("seconds", [6, 45, 400])
async def test_a_busy_single_threaded_worker_is_not_replaced(site, seconds):
    tasks = await site.start()
    for _ in tasks:
        site.spawn(site.entry.request("shop.test", seconds=seconds - 2))
    await site.run(1)
    site.hanging.add(tasks[0])
    await site.run(seconds, rate=1)
    site.hanging.clear()
    await site.run(40)
    assert (site.replicas, site.ejected, bool(site.notified)) == (tasks, set(), seconds > 300)


@pytest.mark.parametrize(("seconds", "notified"), [(50, []), (90, ["route"])])
async def test_when_all_fail_alike_the_route_is_reported_after_a_minute(site, seconds, notified):
    tasks = await site.start()
    site.statuses.update(dict.fromkeys(tasks, 500))
    await site.run(seconds)
    assert all("failures are on" not in one.detail for one in site.problems)
    site.statuses.clear()
    await site.run(40)
    assert (site.replicas, site.ever_ejected, site.notified, site.problems) == (tasks, set(), notified, [])
    await site.run(300, rate=0)
    assert not any(monitor.has_findings for monitor in site.monitors.values())


@pytest.mark.parametrize(("options", "replicas"), [("", 1), (",eject=false", 3)])
async def test_requests_that_visitors_give_up_on_are_reported_with_their_task(site, options, replicas):
    tasks = await site.start(options, replicas)
    site.hanging.add(tasks[0])
    await site.run(400, rate=1)
    assert (site.replicas, site.ever_ejected, site.notified) == (tasks, set(), ["route"])
    assert "without an answer); the failures are on task web.1 on node " in site.problems[0].detail
    assert site.events == ["requests to shop.test kept failing"]


@pytest.mark.parametrize(
    ("options", "replicas", "status"), [(",maintenance=true", 1, 503), ("", 0, 503), ("", 1, 404)]
)
async def test_intended_errors_are_no_outage(site, options, replicas, status):
    site.statuses.update(dict.fromkeys(await site.start(options, replicas), status))
    assert await site.run(100)
    assert (site.notified, site.monitors["node-a"].has_findings) == ([], False)


@pytest.mark.parametrize(("burst", "pause"), [(1, 25), (20, 70)])
async def test_a_scanner_on_an_idle_site_is_no_outage(site, burst, pause):
    await site.start()
    site.page_fails = lambda _task: True
    for _ in range(400 // pause):
        await site.run(1, rate=burst)
        await site.run(pause, rate=0)
    assert (site.notified, site.ever_ejected) == ([], set())


@pytest.mark.parametrize(("constraints", "notified"), [([], ["route"]), (["node.labels.ssd==yes"], [])])
async def test_a_route_without_a_task_is_reported_unless_its_service_is(site, constraints, notified):
    site.run_agents = lambda: None
    await site.start(replicas=1, template={"Placement": {"Constraints": constraints}})
    await site.run(90)
    del site.run_agents
    site.set_node("a", labels={"ssd": "yes"})
    await site.run(50)
    assert (site.notified, site.problems, len(site.replicas)) == (notified, [], 1)


async def test_the_setting_outlasts_a_spec_without_it_and_is_validated(site):
    site.set_labels({})
    assert site.state.cluster.replace_ejected
    with pytest.raises(InvalidArgument, match="use on or off"):
        site.set_labels({REPLACE_LABEL: "yes"})


async def test_a_route_has_not_recovered_because_the_daemon_that_counted_its_failures_restarted(site):
    site.statuses.update(dict.fromkeys(await site.start(), 500))
    await site.run(100)
    site.monitors["node-a"] = HealthMonitor(lambda: None)
    site.set_node("a", since=site.now)
    await site.run(30, rate=0)
    assert [problem.kind for problem in site.problems] == ["route"]
    await site.run(280, rate=0)
    assert site.problems == []


async def test_during_a_pause_a_task_is_ejected_but_replaced_only_afterwards(site):
    tasks = await site.start()
    site.admit(c.PauseRepairs(duration=150 * SECOND))
    site.statuses[tasks[0]] = 500
    await site.run(100)
    version = site.state.version
    await site.run(40)
    assert (site.replicas, site.ejected) == (tasks, {tasks[0]})
    assert site.state.tasks[tasks[0]].withheld_repair.startswith("ejected from its route")
    assert site.state.tasks[tasks[0]].version <= version
    assert "while repairs are paused" in site.problems[0].detail
    await site.run(30)
    assert tasks[0] not in site.replicas
