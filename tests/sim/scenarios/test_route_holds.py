"""Requests in a simulated cluster while a service behind their route, or the route's own task, is replaced."""

import asyncio
import json

import pytest

from swarmpy.model import commands as c
from swarmpy.model.labels import dependencies, routes
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import SECOND
from swarmpy.sim.fakes.containers import BEHAVIOURS, Behaviour
from swarmpy.sim.fakes.routes.proxy import TRANSFER_PATH
from swarmpy.sim.workloads.clients import service_spec
from tests.sim.scenarios.routed_cluster import MANAGERS, Routed

HOST = "shop.test"
LABELS = {
    "front": {routes.LABEL: f"{HOST},port=80,tls=off", dependencies.ORDER_LABEL: "app"},
    "app": {dependencies.ORDER_LABEL: "db"},
    "db": {},
}
full = pytest.mark.full


@pytest.fixture(autouse=True)
def images(monkeypatch):
    monkeypatch.setitem(BEHAVIOURS, "late", Behaviour(listen_delay=(60.0, 60.0)))
    monkeypatch.setitem(BEHAVIOURS, "probed", Behaviour(has_healthcheck=True, first_check=(30.0, 30.0)))


class Shop(Routed):
    """`front` runs on w1 and has the route. It requires `app`, which requires `db`."""

    def __init__(self):
        super().__init__()
        self.visits: list[tuple[bool, float]] = []
        """Whether each request worked, and for how long it was held."""
        self.entry = "m3"

    async def deploy(self, name, image="slow:1", replicas=1, **update):
        place = "node.role==worker" if name == "front" else "node.role==manager"
        spec = json.loads(service_spec(name, replicas=replicas, image=image, mark="", constraints=(place,)))
        spec["Labels"] = LABELS[name]
        spec["UpdateConfig"] |= update
        spec["TaskTemplate"]["Networks"] = [{"Target": "shop"}]
        if name == "db":
            spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [
                {"Type": "volume", "Source": "data", "Target": "/data"}
            ]
        if service := (await self.state()).services.get(name):
            await self.submit(c.UpdateService(service=name, version=service.version, spec=json.dumps(spec)))
        else:
            await self.submit(c.CreateService(id=name, spec=json.dumps(spec)))

    async def open_shop(self, **app):
        await self.submit(c.CreateNetwork(id="shop", spec='{"Name":"shop","Driver":"overlay"}'))
        await self.deploy("db")
        await self.deploy("app", **app)
        await self.deploy("front", "web:1", replicas=2)
        await asyncio.sleep(15)
        self.proxy = self.node(self.entry)._member._agent._network.proxy.proxy

    async def tasks(self, name):
        return [
            task for task in (await self.state()).tasks_of(name) if task.status.state is TaskState.RUNNING
        ]

    def works(self):
        """Return whether w1 would send the front's connections only to containers that listen."""
        now = asyncio.get_running_loop().time()
        containers = (one for name in MANAGERS for one in self.box(name).dockerd.all_containers)
        listening = {one.name.lstrip("/") for one in containers if one.is_listening(80, now)}
        table = self.node("w1")._member._agent._network.proxy._network.tables["shop"]
        used = [one for one in table.endpoints if one.serving and one.service_id != "front"]
        return {one.service_id for one in used} == {"app", "db"} and all(
            one.name in listening for one in used
        )

    async def visit(self, seconds=0.0):
        clock = asyncio.get_running_loop().time
        started = clock()
        entry = await self.proxy.request(HOST, seconds=seconds)
        assert entry.status == 200
        self.visits.append((self.works(), clock() - started - seconds))

    async def during(self, operation, seconds=25):
        """Return the number of failed requests, and the longest hold."""
        self.visits.clear()
        running = [asyncio.ensure_future(operation)]
        for _ in range(5 * seconds):
            running.append(asyncio.ensure_future(self.visit()))
            await asyncio.sleep(0.2)
        await asyncio.gather(*running)
        return sum(not worked for worked, _ in self.visits), max(held for _, held in self.visits)

    async def roll_back(self):
        app = (await self.state()).services["app"]
        await self.submit(
            c.UpdateService(service="app", version=app.version, spec=app.spec, rollback="previous")
        )

    async def drain(self, name):
        node = (await self.state()).nodes[(await self.tasks(name))[0].node_id]
        drained = json.dumps(json.loads(node.spec) | {"Availability": "drain"})
        await self.submit(c.UpdateNode(node=node.id, version=node.version, spec=drained))

    async def hold_volume(self):
        [task] = await self.tasks("db")
        await self.submit(c.HoldVolume(name="data", node_id=task.node_id, holder="h", ttl=10 * SECOND))


def test_no_request_fails_however_the_last_task_is_replaced():
    shop = Shop()
    ways = {
        "update": lambda: shop.deploy("app", "slow:2"),
        "rollback": shop.roll_back,
        "restart": lambda: shop.submit(c.RestartService(service="db")),
        "new image on a volume": lambda: shop.deploy("db", "slow:2"),
        "volume hold": shop.hold_volume,
        "drain": lambda: shop.drain("app"),
        "drain with a volume": lambda: shop.drain("db"),
    }

    async def scenario():
        await shop.open_shop()
        websocket = asyncio.ensure_future(shop.proxy.stream(HOST))
        for way, operation in ways.items():
            failed, longest = await shop.during(operation())
            limit = 25 if way == "volume hold" else 15  # the volume itself is held for 10 s
            assert (way, failed, 1 < longest < limit) == (way, 0, True)
            assert not any(node.description.has_route_findings for node in (await shop.state()).nodes)
        assert not websocket.done()
        websocket.cancel()

    shop.run(scenario)


@pytest.mark.parametrize(("seconds", "failed"), [(12, 0), pytest.param(15.8, 1, marks=full)])
def test_a_running_request_gets_15_seconds(seconds, failed):
    shop = Shop()

    async def scenario():
        await shop.open_shop()
        restart = shop.submit(c.RestartService(service="app"))
        seen = await shop.during(asyncio.gather(shop.visit(seconds), restart))
        assert seen[0] == failed

    shop.run(scenario)


@full
@pytest.mark.parametrize(
    ("app", "is_held"),
    [({"replicas": 2}, False), ({"replicas": 2, "Parallelism": 0}, True), ({"Order": "start-first"}, False)],
)
def test_requests_wait_only_while_no_other_task_listens(app, is_held):
    shop = Shop()

    async def scenario():
        await shop.open_shop(**app)
        failed, longest = await shop.during(shop.deploy("app", "slow:2", **app))
        assert (failed, longest > 0.05) == (0, is_held)
        assert {task.view.container.image for task in await shop.tasks("app")} == {"slow:2"}

    shop.run(scenario)


@full
def test_an_infrequent_health_check_delays_neither_the_update_nor_the_requests():
    shop = Shop()

    async def scenario():
        await shop.open_shop()
        failed, longest = await shop.during(shop.deploy("app", "probed:1"), 20)
        assert (failed, longest < 5) == (0, True)
        assert [task.view.container.image for task in await shop.tasks("app")] == ["probed:1"]

    shop.run(scenario)


@full
def test_a_task_that_did_not_listen_holds_nothing():
    shop = Shop()

    async def scenario():
        await shop.open_shop(image="deaf:1")
        assert (await shop.during(shop.deploy("app", "deaf:2"), 8))[1] < 0.05
        assert [task.view.container.image for task in await shop.tasks("app")] == ["deaf:2"]

    shop.run(scenario)


@full
def test_requests_are_passed_on_after_the_timeout_from_the_gaps_start():
    shop = Shop()

    async def scenario():
        await shop.open_shop()
        assert 29 < (await shop.during(shop.deploy("app", "late:1"), 35))[1] < 30.2
        assert (await shop.during(asyncio.sleep(0), 2))[1] < 0.05

    shop.run(scenario)


@full
@pytest.mark.parametrize("after", [0.05, 0.6, 1.5, 2.5])
def test_a_new_leader_continues_the_hold(after):
    shop = Shop()

    async def fail_over(leader):
        await shop.submit(c.RestartService(service="app"))
        await asyncio.sleep(after)
        shop.box(leader).kill()
        await asyncio.sleep(2)
        shop.box(leader).start()

    async def scenario():
        shop.entry = "w1"
        await shop.open_shop()
        leader = next(name for name in MANAGERS if shop.box(name).is_leader())
        assert (await shop.during(fail_over(leader), 40))[0] == 0

    shop.run(scenario)


@pytest.mark.parametrize(
    ("path", "seconds", "stops_after"),
    [
        (TRANSFER_PATH, 70, 70),
        pytest.param("/", 70, 30, marks=full),
        pytest.param(TRANSFER_PATH, 900, 90, marks=full),
    ],
)
def test_a_transfer_keeps_its_task_but_does_not_delay_the_update(monkeypatch, path, seconds, stops_after):
    monkeypatch.setattr("swarmpy.plan.network.draining.TRANSFER_TIMEOUT", 90)
    shop = Shop()

    async def scenario():
        await shop.open_shop()
        request = asyncio.ensure_future(shop.proxy.request(HOST, path, seconds))
        await shop.deploy("front", "web:2", replicas=2, Order="start-first")
        await asyncio.sleep(25)
        assert (await shop.state()).services["front"].update.state == "completed"
        await asyncio.sleep(stops_after - 27)
        assert len(await shop.tasks("front")) == 3
        await asyncio.sleep(15)
        assert len(await shop.tasks("front")) == 2
        request.cancel()

    shop.run(scenario)


def test_tasks_on_two_nodes_wait_for_an_unresponsive_one_without_waking_each_other():
    cluster = Routed()

    async def scale(replicas):
        place = ("node.role==manager",)
        spec = json.loads(service_spec("web", replicas=replicas, image="web:1", mark="", constraints=place))
        spec["Labels"] = {routes.LABEL: f"{HOST},port=80,tls=off"}
        if service := (await cluster.state()).services.get("web"):
            await cluster.submit(
                c.UpdateService(service="web", version=service.version, spec=json.dumps(spec))
            )
        else:
            await cluster.submit(c.CreateService(id="web", spec=json.dumps(spec)))

    def running():
        containers = (one for name in MANAGERS for one in cluster.box(name).dockerd.all_containers)
        return sum(one.state == "running" for one in containers)

    async def scenario():
        await scale(3)
        await asyncio.sleep(8)
        assert running() == 3
        cluster.box("w1").kill()
        await scale(0)
        await cluster.until(lambda: not running(), 30)

    cluster.run(scenario)
