"""Routes in a simulated cluster: requests during updates and failovers, and the access log of all nodes."""

import asyncio
import json
from contextlib import aclosing

import pytest

from swarmpy.features.routes.streams import AccessLog
from swarmpy.model import commands as c
from swarmpy.model.labels import routes
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.access_log import AccessLogRequest, Selector
from swarmpy.sim.workloads.clients import service_spec
from tests.sim.scenarios.routed_cluster import MANAGERS, Routed
from tests.sim.selection import sweep

HOST = "shop.test"


class Site(Routed):
    async def deploy(self, mark="1"):
        if not (await self.state()).ingress_network():
            await self.submit(c.CreateNetwork(id="in", spec='{"Name":"ingress","Ingress":true}'))
        spec = json.loads(service_spec("web", replicas=3, image=f"web:{mark}", mark=mark))
        spec["Labels"][routes.LABEL] = f"{HOST},port=80,tls=off;{HOST}/api,port=80,tls=off"
        if service := (await self.state()).services.get("web"):
            await self.submit(c.UpdateService(service="web", version=service.version, spec=json.dumps(spec)))
        else:
            await self.submit(c.CreateService(id="web", spec=json.dumps(spec)))
            await self.until(lambda: all(map(self.serves, self.alive())), 60)

    def proxy(self, name):
        return self.node(name)._member._agent._network.proxy.proxy

    def serves(self, name):
        return (proxy := self.proxy(name)) and proxy.config and len(proxy.config.backends[0].servers) == 3

    def log(self, via, tail=-1, **request):
        control = self.control(via)

        async def nodes():
            return list((await control.wait_changed(-1)).nodes)

        return aclosing(AccessLog(control.open_stream, nodes, AccessLogRequest(**request)).batches(tail))

    async def read(self, seen, via="m1", **options):
        async def collect():
            async with self.log(via, **options) as batches:
                async for lines in batches:
                    seen.extend((node.hostname, getattr(entry, "path", entry)) for node, entry in lines)
            return seen

        return await self.on(via, collect)


@pytest.mark.parametrize("seed", sweep(range(3)))
def test_no_request_meets_a_stopped_task_while_the_leader_dies_during_an_update(seed):
    site, failures = Site(seed), []

    async def client():
        while True:
            entry = await site.proxy("w1").request(HOST, seconds=2)
            task = (await site.control(follower).wait_changed(-1)).tasks.get(entry.task_id)
            if entry.status != 200 or task is None or task.status.state != TaskState.RUNNING:
                failures.append(entry)

    async def scenario():
        nonlocal follower
        await site.deploy()
        leader = next(name for name in MANAGERS if site.box(name).is_leader())
        follower = next(name for name in MANAGERS if name != leader)
        before = {task.id for task in (await site.state()).tasks_of("web")}
        clients = [asyncio.ensure_future(client()) for _ in range(3)]
        await site.deploy(mark="2")
        await asyncio.sleep(1 + seed)
        site.box(leader).kill()
        await asyncio.sleep(60)
        for one in clients:
            one.cancel()
        assert all(
            isinstance(end, asyncio.CancelledError)
            for end in await asyncio.gather(*clients, return_exceptions=True)
        )
        assert failures == []
        assert site.serves("w1")
        assert before.isdisjoint(server.task_id for server in site.proxy("w1").config.backends[0].servers)

    follower = ""
    site.run(scenario)


def test_the_access_log_merges_selects_and_names_a_missing_node():
    site = Site()

    async def scenario():
        await site.deploy()
        for node, path in (("w1", "/one"), ("m2", "/api/two"), ("w1", "/apis"), ("m1", "/four")):
            await site.proxy(node).request(HOST, path, seconds=1)
        await site.proxy("m3").request("other.test", "/five")
        assert [path for _, path in await site.read([])] == ["/one", "/api/two", "/apis", "/four", "/five"]
        assert await site.read([], tail=0) == []
        assert await site.read([], tail=2, selectors=(Selector("web"),)) == [("w1", "/apis"), ("m1", "/four")]
        assert await site.read([], selectors=(Selector("web", HOST, "/api"),)) == [("m2", "/api/two")]
        site.box("w1").kill()
        assert await site.read([], tail=1) == [("w1", "node w1 did not answer in time"), ("m3", "/five")]

    site.run(scenario)


def test_a_followed_log_has_each_request_once_although_a_daemon_restarts():
    site, seen = Site(), []

    async def scenario():
        await site.deploy()
        proxy = site.proxy("w1")
        await proxy.request(HOST, "/before", seconds=1)
        reader = asyncio.ensure_future(site.read(seen, follow=True))
        await asyncio.sleep(3)
        await proxy.request(HOST, "/live", seconds=1)
        await asyncio.sleep(1)
        site.box("w1").kill()
        await proxy.request(HOST, "/meanwhile", seconds=1)
        site.box("w1").start()
        await asyncio.sleep(15)
        await proxy.request(HOST, "/after")
        await asyncio.sleep(1)
        reader.cancel()
        assert [text for _, text in seen if text.startswith("/")] == [
            "/before",
            "/live",
            "/meanwhile",
            "/after",
        ]
        assert any("w1" in text for _, text in seen), "the interruption is reported"

    site.run(scenario)


@pytest.mark.parametrize("operation", ["update", "drain"])
def test_requests_wait_through_a_gap_that_an_open_websocket_does_not_lengthen(operation):
    site, waits = Site(), []

    async def client():
        clock = asyncio.get_running_loop().time
        while True:
            started = clock()
            entry = await site.proxy("m1").request(HOST, seconds=0.1)
            waits.append((entry.status, clock() - started))

    def spec(mark):
        raw = json.loads(service_spec("web", replicas=1, image=f"web:{mark}", mark=mark))
        raw["Labels"][routes.LABEL] = f"{HOST},port=80,tls=off"
        return json.dumps(raw | {"UpdateConfig": {"Order": "stop-first"}})

    async def scenario():
        await site.submit(c.CreateService(id="web", spec=spec("1")))
        await asyncio.sleep(10)
        state = await site.state()
        [old] = state.tasks_of("web")
        websocket = asyncio.ensure_future(site.proxy("m1").stream(HOST))
        requests = asyncio.ensure_future(client())
        if operation == "update":
            version = state.services["web"].version
            await site.submit(c.UpdateService(service="web", version=version, spec=spec("2")))
        else:
            node = state.nodes[old.node_id]
            drained = json.dumps(json.loads(node.spec) | {"Availability": "drain"})
            await site.submit(c.UpdateNode(node=node.id, version=node.version, spec=drained))
        await asyncio.sleep(20)
        requests.cancel()
        assert websocket.done()
        assert (await site.proxy("m1").request(HOST)).task_id not in ("", old.id)
        assert {status for status, _ in waits} == {200}
        assert 1 < max(seconds for _, seconds in waits) < 5

    site.run(scenario)
