"""Containers that start again in place, in a simulated cluster whose checkers judge every start."""

import asyncio
import json

import pytest

from swarmpy.model.commands import CreateNetwork, CreateService
from swarmpy.model.labels.compose import IN_PLACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import SECOND
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.faults.nemesis import REGISTRY, Nemesis, choose_faults
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import run_scenario, until
from tests.sim.selection import sample, sweep

pytestmark = pytest.mark.slow
SERVICES = {
    "web": ({"Replicated": {"Replicas": 3}}, {"Image": "web:1"}),
    "named": ({"Replicated": {"Replicas": 1}}, {"Image": "probed:1", "Hostname": "named"}),
    "locking": ({"Replicated": {"Replicas": 1}}, {"Image": "locking:1"}),
    "everywhere": ({"Global": {}}, {"Image": "web:1"}),
}


async def deploy(cluster: ClusterScenario, *names: str) -> None:
    network = CreateNetwork(id="net", spec=json.dumps({"Name": "net", "Driver": "overlay"}))
    assert await cluster.operator.submit(lambda _: network, "create net")
    for name in names:
        mode, container = SERVICES[name]
        template = {
            "ContainerSpec": {**container, "StopGracePeriod": SECOND},
            "RestartPolicy": {"Delay": SECOND // 2},
            "Networks": [{"Target": "net"}],
        }
        spec = {"Name": name, "Labels": {IN_PLACE_LABEL: "true"}, "Mode": mode, "TaskTemplate": template}
        if name == "web":
            spec["EndpointSpec"] = {"Ports": [{"TargetPort": 80}]}
        command = CreateService(id=name, spec=json.dumps(spec))
        assert await cluster.operator.submit(lambda _: command, f"create {name}")  # noqa: B023  awaited at once
    await settle(cluster)


async def settle(cluster: ClusterScenario) -> None:
    def all_run() -> bool:
        live = [task for task in cluster.latest.tasks if task.desired <= TaskState.RUNNING]
        up = {container.task_id for _, container in running(cluster)}
        return bool(live) and all(task.status.state is TaskState.RUNNING and task.id in up for task in live)

    await until(cluster, all_run, 120)


def running(cluster: ClusterScenario) -> list[tuple[SimMachine, Container]]:
    machines = cluster.sim.machines.values()
    return [(box, one) for box in machines for one in box.dockerd.all_containers if one.state == "running"]


async def shut_down(box: SimMachine) -> None:
    node = box.program_state["node"]
    await node.stop(host_shutdown=await node.stop_tasks())


def container_ids(cluster: ClusterScenario) -> set[str]:
    return {container.id for _, container in running(cluster)}


@pytest.mark.parametrize("seed", sweep(range(200), sharded=8))
def test_crashes_during_the_usual_faults(seed: int) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await deploy(cluster, *SERVICES)
        sim = cluster.sim
        faults = choose_faults(sim.make_rng("restarts"), sorted(REGISTRY))
        usual = Nemesis(sim, faults, interval=(0.3, 2.5), operator=cluster.operator)
        crashes = Nemesis(sim, ["container-dies"], interval=(0.2, 1.2))
        await crashes.run(2)
        await settle(cluster)
        assert cluster.restart_checker.restarts
        await asyncio.gather(usual.run(12), crashes.run(12))

    run_scenario(scene, seed=seed, workers=2)


@pytest.mark.parametrize("orderly", sample([False, True], False))
def test_reboot_of_all_machines_keeps_every_container(orderly: bool) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await deploy(cluster, "web", "named", "everywhere")
        before = container_ids(cluster)
        machines = list(cluster.sim.machines.values())
        if orderly:
            await asyncio.wait([cluster.sim.loop.spawn(box.process, shut_down(box)) for box in machines])
        for box in machines:
            take_down(box, power=True)
        for box in machines:
            await asyncio.sleep(5)
            box.start()
        await settle(cluster)
        assert container_ids(cluster) == before

    run_scenario(scene)


def test_container_that_its_own_files_keep_from_starting_is_replaced() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await deploy(cluster, "locking")
        [(box, old)] = running(cluster)
        box.dockerd.exit_container(old, 137)
        await until(cluster, lambda: bool(container_ids(cluster) - {old.id}))
        assert old.incarnation == 5

    run_scenario(scene)


def test_container_outlasts_refusals_that_a_new_one_meets_too() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await deploy(cluster, "named")
        [(home, old)] = running(cluster)
        for box in cluster.sim.machines.values():
            box.dockerd.start_failure_rate = 1
        home.dockerd.exit_container(old, 137)
        await until(
            cluster, lambda: any(one.in_place and one.in_place.exits == 7 for one in cluster.latest.tasks)
        )
        for box in cluster.sim.machines.values():
            box.dockerd.start_failure_rate = 0
        await settle(cluster)
        assert container_ids(cluster) == {old.id}

    run_scenario(scene)
