"""A held update in a simulated cluster whose leader fails."""

import asyncio
import json

import pytest

from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.labels import dependencies
from swarmpy.sim.fakes.applications import Applications, Program
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.faults.base import take_down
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


def pinned(name, node, version=1, needs="", **container):
    template = {
        "ContainerSpec": {"Image": f"{name}:{version}", **container},
        "Placement": {"Constraints": [f"node.hostname=={node}"]},
    }
    labels = {dependencies.LABEL: needs} if needs else {}
    return json.dumps({"Name": name, "Labels": labels, "TaskTemplate": template})


def running(context, node):
    return [one for one in context.box(node).dockerd.all_containers if one.state == "running"]


def replace_the_leader(context):
    box = next(context.box(name) for name in ("m1", "m2", "m3") if context.box(name).is_leader())
    take_down(box, power=False)
    asyncio.get_running_loop().call_later(5, box.start)


@pytest.mark.parametrize("seed", sweep(range(4), default=0, sharded=2))
def test_the_wait_after_a_power_cut_survives_failover(seed):
    context = ClusterHarness(managers=3, workers=2, seed=seed)
    Applications(context.stage, context.cluster.latest_state).add("db:1", Program(start_time=40))
    check = {"Test": ["CMD", "check"]}

    async def scenario():
        for text in (pinned("db", "w1", Healthcheck=check), pinned("app", "w2", needs="db:healthy")):
            command = CreateService(id=json.loads(text)["Name"], spec=text)
            await context.on("m1", lambda command=command: context.control("m1").submit(command))
        await context.until(lambda: running(context, "w2"), 90)
        await asyncio.sleep(5)
        for box in context.stage.machines.values():
            take_down(box, power=True)
        await asyncio.sleep(10)
        for name in ("w2", "m1", "m2", "m3"):
            context.box(name).start()
        await asyncio.sleep(10 + 15 * seed)
        replace_the_leader(context)
        await asyncio.sleep(20)
        context.box("w1").start()
        await asyncio.sleep(15)
        replace_the_leader(context)
        await context.until(lambda: running(context, "w2"), 60)
        assert [one.is_listening(80, context.stage.loop.now) for one in running(context, "w1")] == [True]

    context.run(scenario)


@pytest.mark.full
@pytest.mark.parametrize("works_for", [0, 300])
def test_a_migration_lasts_while_a_database_on_another_node_works(works_for):
    context = ClusterHarness(managers=3, workers=2)
    context.box("w2").dockerd.behaviours["app:2"] = Behaviour(has_healthcheck=True, healthy=False)
    mounts = [{"Type": "volume", "Source": "data", "Target": "/data"}]

    async def scenario():
        async def submit(command):
            await context.on("m1", lambda: context.control("m1").submit(command))

        await submit(CreateService(id="db", spec=pinned("db", "w1")))
        await submit(CreateService(id="app", spec=pinned("app", "w2", needs="db", Mounts=mounts)))
        await asyncio.sleep(20)
        [database] = running(context, "w1")
        version = (await context.on("m1", context.control("m1").read_state)).services["app"].version
        await submit(
            UpdateService(service="app", version=version, spec=pinned("app", "w2", 2, "db", Mounts=mounts))
        )
        await context.until(lambda: [one.image for one in running(context, "w2")] == ["app:2"], 60)
        [new] = running(context, "w2")
        new.set_load(context.stage.loop.now, 0)
        if works_for:
            database.set_load(context.stage.loop.now, 0.05)
            await asyncio.sleep(works_for / 2)
            replace_the_leader(context)
            await asyncio.sleep(works_for / 2)
        database.set_load(context.stage.loop.now, 0)
        await asyncio.sleep(100)
        assert new.state == "running"
        await context.until(lambda: new.state != "running", 60)

    context.run(scenario)
