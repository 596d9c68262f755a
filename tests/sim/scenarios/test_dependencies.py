"""A held update in a simulated cluster whose leader fails."""

import asyncio
import json

import pytest

from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.labels import dependencies
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sweep


def spec(name, version):
    node = "node.hostname==w1" if name == "job" else "node.role==worker"
    raw = json.loads(service_spec(name, replicas=2, image=f"{name}:{version}", mark="1", constraints=(node,)))
    if name == "job":
        del raw["UpdateConfig"]
        raw["Mode"] = {"ReplicatedJob": {}}
    else:
        raw["Labels"][dependencies.LABEL] = "job:completed"
    return json.dumps(raw)


@pytest.mark.parametrize("seed", sweep(range(2)))
def test_hold_survives_failover_and_repairs_use_the_old_version(seed):
    context = ClusterHarness(managers=3, workers=2, seed=seed)
    for image, seconds in (("job:1", 10.0), ("job:2", 90.0)):
        context.box("w1").dockerd.behaviours[image] = Behaviour(runs_for=(seconds, seconds))

    async def scenario():
        leader = next(name for name in ("m1", "m2", "m3") if context.box(name).is_leader())
        via = "m2" if leader == "m1" else "m1"

        async def submit(command):
            await context.on(via, lambda: context.control(via).submit(command))

        async def running_after(seconds):
            await asyncio.sleep(seconds)
            state = await context.on(via, context.control(via).read_state)
            tasks = [task for task in state.tasks_of("app") if task.desired.api_name == "running"]
            assert all(task.status.state.api_name == "running" for task in tasks)
            return [task.view.container.image for task in tasks], {task.id for task in tasks}

        for name in ("job", "app"):
            await submit(CreateService(id=name, spec=spec(name, 1)))
        assert (await running_after(5))[0] == []
        images, first = await running_after(20)
        assert images == ["app:1"] * 2
        for name in ("job", "app"):
            version = (await context.on(via, context.control(via).read_state)).services[name].version
            await submit(UpdateService(service=name, version=version, spec=spec(name, 2)))
        context.box(leader).kill()
        context.box("w2").kill(power=True)
        images, repaired = await running_after(70)
        assert images == ["app:1"] * 2
        assert repaired != first
        assert (await running_after(60))[0] == ["app:2"] * 2

    context.run(scenario)
