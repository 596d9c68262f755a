"""What whole nodes do in an idle minute of virtual time. tests/e2e/test_idle.py adds the real adapters.

The budgets are a little above the present counts. Before you raise one, try to wait for an event instead.
"""

import asyncio
import json
import re
from collections import Counter, defaultdict
from dataclasses import dataclass, field

import pytest

from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.model.commands import CreateService, RemoveService, UpdateService
from swarmpy.model.ids import derive_id
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.prober import Underlay
from swarmpy.sim.workloads.clients import service_spec
from tests.bench.accounted import loop_name
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sample

LEADER, FOLLOWER, WORKER = "m1", "m2", "w1"
ALWAYS_IN_USE = {"history"}


@dataclass
class Work:
    """One node's minute. A step is one resumption of a task, and a wake-up an instant with any."""

    wake_ups: set[float] = field(default_factory=set)
    steps: Counter[str] = field(default_factory=Counter)
    features: set[str] = field(default_factory=set)
    engine_calls: int = 0
    probes: int = 0

    def add_step(self, now: float, coroutine) -> None:
        self.wake_ups.add(round(now, 6))
        self.steps[loop_name(coroutine)] += 1
        while hasattr(coroutine, "cr_code"):
            self.features.update(re.findall(r"swarmpy/features/(\w+)", coroutine.cr_code.co_filename))
            coroutine = coroutine.cr_await


async def idle_minute(cluster: ClusterHarness, begin=lambda: asyncio.sleep(0)) -> dict[str, Work]:
    await asyncio.sleep(20)
    work, run, request = defaultdict(Work), asyncio.Handle._run, Dockerd.request

    def count_step(handle):
        task = getattr(handle._callback, "__self__", None)
        if isinstance(task, asyncio.Task) and task.process:
            work[task.process.name].add_step(cluster.stage.loop.now, task.get_coro())
        run(handle)

    def count_call(*args, **options):
        work[asyncio.current_task().process.name].engine_calls += 1
        return request(*args, **options)

    def count_probe(*args, expect=PeerMonitor._expect_reply):
        work[asyncio.current_task().process.name].probes += 1
        return expect(*args)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(PeerMonitor, "_expect_reply", count_probe)
        patch.setattr(asyncio.Handle, "_run", count_step)
        patch.setattr(Dockerd, "request", count_call)
        await asyncio.gather(begin(), asyncio.sleep(60))
    return dict(work)


def check(minute: dict[str, Work], features: set[str], budgets: dict[str, tuple[int, int, int]]) -> None:
    for node, (wake_ups, steps, engine_calls) in budgets.items():
        work = minute[node]
        assert work.features == features, node
        assert len(work.wake_ups) <= wake_ups, (node, work.steps)
        assert work.steps.total() <= steps, (node, work.steps)
        assert 0 < work.engine_calls <= engine_calls, node


def test_an_idle_minute_stays_in_its_budget_and_unused_features_do_nothing() -> None:
    cluster = ClusterHarness(managers=3, workers=1)
    plain = {LEADER: (1560, 2700, 23), FOLLOWER: (650, 1240, 23), WORKER: (320, 600, 23)}
    routed = {LEADER: (2150, 3600, 33), FOLLOWER: (1230, 2120, 33), WORKER: (900, 1480, 33)}
    site = derive_id("sim service", "site")
    spec = json.loads(service_spec("site", replicas=4, mark="1", image="web:1"))
    spec["Labels"][ROUTES_LABEL] = "site.test,port=80,tls=off"

    async def submit(command) -> None:
        await cluster.on(LEADER, lambda: cluster.control(LEADER).submit(command))

    async def scenario() -> None:
        await cluster.serve(4)
        check(await idle_minute(cluster), ALWAYS_IN_USE, plain)
        await submit(CreateService(id=site, spec=json.dumps(spec)))
        check(await idle_minute(cluster), ALWAYS_IN_USE | {"routes"}, routed)
        await submit(RemoveService(service=site))
        check(await idle_minute(cluster), ALWAYS_IN_USE, plain)

    cluster.run(scenario)


def uninvolved_worker(size: int) -> list[Work]:
    """Return a worker's idle minute, and one in which a routed service on the manager is updated."""
    cluster, minutes, underlay = ClusterHarness(workers=size - 1), [], Underlay()
    for machine in cluster.stage.machines.values():
        machine.kernel.underlay = underlay
    site = derive_id("sim service", "site")

    def spec(mark: str) -> str:
        found = json.loads(service_spec("site", replicas=1, mark=mark, image="web:1"))
        found["Labels"][ROUTES_LABEL] = "site.test,port=80,tls=off"
        found["TaskTemplate"]["Placement"] = {"Constraints": ["node.role==manager"]}
        found["TaskTemplate"]["ForceUpdate"] = int(mark)
        return json.dumps(found)

    async def update() -> None:
        control = cluster.control(LEADER)
        version = (await control.read_state()).services[site].version
        await control.submit(UpdateService(service=site, version=version, spec=spec("2")))

    async def scenario() -> None:
        await cluster.on(
            LEADER, lambda: cluster.control(LEADER).submit(CreateService(id=site, spec=spec("1")))
        )
        minutes.append((await idle_minute(cluster))[WORKER])
        before = cluster.running()
        minutes.append((await idle_minute(cluster, lambda: cluster.on(LEADER, update)))[WORKER])
        assert len(cluster.running().keys() - before.keys()) == 1

    cluster.run(scenario)
    return minutes


@pytest.mark.slow
@pytest.mark.parametrize("size", sample([9, 20], 9))
def test_an_uninvolved_node_does_no_more_in_a_larger_cluster(size: int) -> None:
    for small, large in zip(uninvolved_worker(5), uninvolved_worker(size), strict=True):
        assert 0 < large.probes <= 1.4 * small.probes
        assert large.steps.total() <= small.steps.total(), (small.steps, large.steps)
        assert large.engine_calls <= small.engine_calls
