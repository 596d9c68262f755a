"""Traffic samples: differences between readings, despite resets and nodes that fail."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec

from swarmpy.manager.traffic import TrafficMeter, TrafficSampler
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic, Totals, Versions
from swarmpy.sim.runtime.loop import SimLoop
from tests.traffic import counts

EVENT_LOOP = SimLoop


class Nodes:
    """The nodes a and b. A reply of None never arrives."""

    def __init__(self):
        self.replies, self.reads = {}, 0
        ready = SimpleNamespace(state=NodeState.READY)
        nodes = [SimpleNamespace(id=name, hostname=name, status=ready) for name in "ab"]
        web = SimpleNamespace(name="web", view=SimpleNamespace(routes=["a.test"]))
        self.state = SimpleNamespace(nodes=nodes, services=SimpleNamespace(rows={"s": web}))

    def count(self, **totals):
        for node, requests in totals.items():
            versions = Versions(counts(9 * requests), counts(requests))
            self.replies[node] = msgspec.to_builtins(Totals({"web": versions, "unknown": versions}))

    @asynccontextmanager
    async def open(self, node, _kind, _params):
        async def recv():
            self.reads += 1
            return self.replies[node.id] or await asyncio.Future()

        yield SimpleNamespace(recv=recv)


async def test_a_sample_has_only_what_was_served_since_the_previous_one():
    nodes = Nodes()
    sampler = TrafficSampler(nodes.open)

    async def sample(**totals):
        nodes.count(**totals)
        traffic = await sampler.sample(nodes.state)
        assert "unknown" not in traffic.services
        return traffic.services.get("web", Versions()).canary.requests, list(traffic.missing)

    assert await sample(a=100, b=100) == (0, [])
    assert await sample(a=101, b=102) == (3, [])
    assert await sample(a=50, b=103) == (1, []), "a reset"
    nodes.replies["b"] = None
    assert await sample(a=52) == (2, ["b"])
    assert await sample(a=53, b=900) == (1, []), "those requests may be from an earlier step"
    nodes.replies["a"] = {"services": {"web": {"canary": {"latency": [1]}}}}
    assert await sample(b=904) == (4, ["a"])


async def test_the_totals_of_tasks_keep_the_last_answer_of_a_node_that_fails():
    nodes = Nodes()
    sampler = TrafficSampler(nodes.open)
    counted = TaskTraffic(Outcomes(10, 1), waiting=1)
    nodes.replies = dict.fromkeys("ab", msgspec.to_builtins(Totals(tasks={"t": counted, "other": counted})))
    await sampler.sample(nodes.state, ["t"])
    assert sampler.tasks == {"t": TaskTraffic(Outcomes(20, 2), waiting=2)}
    nodes.replies["b"] = None
    await sampler.sample(nodes.state, ["t"])
    assert sampler.tasks == {"t": TaskTraffic(Outcomes(20, 2), waiting=1)}


async def test_callers_of_the_meter_share_samples_of_the_last_half_minute():
    nodes = Nodes()
    meter = TrafficMeter(nodes.open)
    nodes.count(a=0, b=0)
    await asyncio.gather(*(meter.recent(nodes.state) for _ in range(10)))
    assert nodes.reads == 4
    for step in range(1, 20):
        await asyncio.sleep(4)
        nodes.count(a=4 * step)
        traffic = await meter.recent(nodes.state)
    assert (round(traffic.seconds), traffic.services["web"].canary.requests) == (28, 28)
    await asyncio.sleep(60)
    nodes.count(a=999)
    assert (await meter.recent(nodes.state)).services == {}
