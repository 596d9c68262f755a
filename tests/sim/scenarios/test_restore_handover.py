"""A restore of a backup that predates what is running, under the invariants of `sim.checkers.restore`."""

import asyncio
import json
import random
from collections import Counter
from typing import Any

import pytest

from swarmpy.manager.dispatcher import adoption
from swarmpy.model.commands import CreateService, RemoveService, UpdateService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.ports import RaftRole
from swarmpy.sim.checkers import invariants
from swarmpy.sim.checkers.restore import SERVICE_LABEL, RestoreChecker
from swarmpy.sim.fakes.containers import Behaviour, Container
from tests.sim.scenarios.disaster import Disaster, run
from tests.sim.scenarios.scripted import roles, until
from tests.sim.selection import sweep

pytestmark = pytest.mark.slow

WORKERS = ("w1", "w2")
SERVICES: dict[str, dict[str, Any]] = {
    "front": {"replicas": 2, "port": {"PublishedPort": 8080}},
    "single": {"replicas": 1, "port": {"PublishedPort": 8081}, "RestartPolicy": {"Condition": "none"}},
    "db": {"replicas": 1, "port": {"PublishedPort": 8082}, "volume": "data"},
    "shards": {"replicas": 2, "port": {"PublishedPort": 8083}, "volume": "shard-{{.Task.Slot}}"},
    "proxy": {"replicas": None, "port": {"PublishedPort": 8084, "PublishMode": "host"}},
}
ON_M1 = {"Placement": {"Constraints": ["node.hostname==m1"]}}
OBSTACLES = {
    "none": None,
    "missing": Behaviour(exists=False),
    "unreachable": Behaviour(reachable=False),
}


def spec(name: str, version: int, *, extra_replicas: int = 0, **template: Any) -> str:
    shape = dict(SERVICES[name])
    replicas, port, volume = shape.pop("replicas"), shape.pop("port"), shape.pop("volume", "")
    mounts = [{"Type": "volume", "Source": volume, "Target": "/data"}] if volume else []
    return json.dumps({
        "Name": name,
        "TaskTemplate": {
            "ContainerSpec": {"Image": f"{name}:{version}", "Mounts": mounts},
            "Placement": {"Constraints": ["node.hostname!=m1", "node.hostname!=m2", "node.hostname!=m3",
                                          "node.hostname!=new"]},
            **shape, **template,
        },
        "Mode": {"Replicated": {"Replicas": replicas + extra_replicas}} if replicas else {"Global": {}},
        "EndpointSpec": {"Ports": [{"TargetPort": 80, **port}]},
    })  # fmt: skip


def running_on(it: Disaster, name: str) -> list[Container]:
    return [item for item in it.machines[name].dockerd.all_containers if item.state == "running"]


class Scene:
    """Deploys version 1, takes the backup, and lets the test change the services before the restore."""

    def __init__(self, it: Disaster) -> None:
        self.it = it

    async def submit(self, command: Any, via: str = "m1") -> None:
        assert not await self.it.on(via, self.it.node(via).control.submit(command))

    async def deploy_and_back_up(self, *names: str) -> None:
        for name in names:
            await self.submit(CreateService(id=name, spec=spec(name, 1)))
        await asyncio.sleep(20)
        self.it.backup = self.it.cluster.latest

    async def update(self, name: str, text: str, via: str = "m1") -> None:
        service = self.it.state(via).service_named(name)
        await self.submit(UpdateService(service=service.id, version=service.version, spec=text), via)

    async def restore(self, broken: dict[str, Behaviour | None]) -> None:
        """Lose the managers, make version 1 of the `broken` services behave so, and restore."""
        await asyncio.sleep(40)
        self.it.destroy()
        machines = [self.it.machines[name] for name in (*WORKERS, "new")]
        for machine in machines:
            for name, behaviour in broken.items():
                if behaviour is not None:
                    machine.dockerd.images.discard(f"{name}:1")
                    machine.dockerd.behaviours[f"{name}:1"] = behaviour
        self.checker = RestoreChecker(machines, self.it.backup)
        assert await self.it.restore() == ""

    async def watch(self, seconds: float) -> None:
        for step in range(int(seconds * 4)):
            await asyncio.sleep(0.25)
            self.checker.check_traffic()
            assert not self.checker.failures
            assert step % 8 or not invariants.check(self.it.state(self.it.new.name))

    async def reconnect(self, *names: str, pause: float = 5) -> None:
        for name in names:
            assert await self.it.reconnect(name) == ""
            await self.watch(pause)

    def repair(self) -> None:
        for machine in self.it.machines.values():
            machine.dockerd.behaviours.clear()

    def images(self) -> Counter[str]:
        found = (item for name in WORKERS for item in running_on(self.it, name))
        return Counter(item.image for item in found if item.labels[SERVICE_LABEL] != "web")


@pytest.mark.parametrize("seed", sweep(range(12)))
def test_containers_serve_until_their_replacements_can_run(seed: int) -> None:
    rng = random.Random(seed)

    async def scene(it: Disaster) -> None:
        play = Scene(it)
        await play.deploy_and_back_up(*SERVICES)
        wanted, broken = play.images(), {}
        for name in SERVICES:
            change = rng.choice(("update", "update", "scale", "recreate"))
            if change == "recreate":
                await play.submit(RemoveService(service=name))
                await asyncio.sleep(5)
                await play.submit(CreateService(id=f"{name}2", spec=spec(name, 2)))
            else:
                await play.update(name, spec(name, 2, extra_replicas=change == "scale" and name != "db"))
            # A restart policy of `none` gives a replacement one attempt.
            broken[name] = None if name == "single" else OBSTACLES[rng.choice(sorted(OBSTACLES))]
        await play.restore(broken)
        await play.reconnect(*rng.sample(WORKERS, 2), pause=rng.choice((0.5, 15)))
        await play.watch(10)
        await it.restart(rng.choice((*WORKERS, "new")))
        await play.watch(20)
        for name, obstacle in broken.items():
            assert play.images()[f"{name}:{2 if obstacle else 1}"] >= wanted[f"{name}:1"], name
        play.repair()
        await play.watch(25)
        assert play.images() == wanted

    run(scene)


def test_restarted_tasks_of_an_unchanged_service_are_not_replaced() -> None:
    async def scene(it: Disaster) -> None:
        play = Scene(it)
        await play.deploy_and_back_up("front", "db")
        for version in (2, 1):
            for name in ("front", "db"):
                await play.update(name, spec(name, version))
            await asyncio.sleep(30)
        await play.restore({})
        before = it.containers(*WORKERS)
        await play.reconnect(*WORKERS)
        await play.watch(30)
        assert it.containers(*WORKERS) == before
        tasks = [task for task in it.state().tasks_of("front") if task.desired is TaskState.RUNNING]
        assert [task.status.state for task in tasks] == [TaskState.RUNNING] * 2

    run(scene)


def test_replacements_that_crash_take_down_at_most_one_slot_with_a_volume() -> None:
    async def scene(it: Disaster) -> None:
        play = Scene(it)
        await play.deploy_and_back_up("front", "shards")
        for name in ("front", "shards"):
            await play.update(name, spec(name, 2))
        await play.restore(dict.fromkeys(("front", "shards"), Behaviour(startable=False)))
        await play.reconnect(*WORKERS)
        await play.watch(40)
        assert play.images() == {"front:2": 2, "shards:2": 1}

        await play.update("shards", spec("shards", 3), via="new")
        await play.submit(RemoveService(service="front"), via="new")
        await until(it.cluster, lambda: play.images() == {"shards:3": 2}, 90)

    run(scene)


def test_replacement_never_times_out_waiting_for_a_kept_task() -> None:
    async def scene(it: Disaster) -> None:
        play = Scene(it)
        await play.deploy_and_back_up("db")
        await play.update("db", spec("db", 2))
        await play.restore({})
        home = next(name for name in WORKERS if any("db" in item.name for item in running_on(it, name)))
        await play.reconnect(home, pause=90)  # the other worker still sends its traffic to the kept task
        assert play.images() == {"db:2": 1}
        await until(it.cluster, lambda: play.images() == {"db:1": 1}, 60)  # its grace period has ended
        assert not play.checker.failures

    run(scene)


def test_machine_that_lost_only_its_state_directory_keeps_its_node_and_containers() -> None:
    async def scene(it: Disaster) -> None:
        play, machine = Scene(it), it.machines["m1"]
        for name in ("front", "db"):
            await play.submit(CreateService(id=name, spec=spec(name, 1, **ON_M1)))
        await play.deploy_and_back_up()
        await play.update("front", spec("front", 2, **ON_M1))
        await asyncio.sleep(30)
        node_id, before = it.node("m1").view().node_id, it.containers("m1")
        it.destroy("m2", "m3")
        machine.kill()
        machine.storage.wipe()
        machine.dockerd.images.discard("front:1")
        machine.dockerd.behaviours["front:1"] = OBSTACLES["missing"]
        machine._program, it.new = it._idle, machine
        machine.start()
        await asyncio.sleep(1)
        play.checker = RestoreChecker([it.machines[name] for name in ("m1", *WORKERS)], it.backup)
        assert await it.restore() == ""
        await play.watch(30)
        assert it.node("m1").view().node_id == node_id
        assert before <= it.containers("m1")

        play.repair()
        await play.watch(30)
        own = Counter(item.image for item in running_on(it, "m1"))
        assert (own["front:1"], own["front:2"], own["db:1"]) == (2, 0, 1)

        it.machines["m2"].start()  # its Raft log still has m1 as a member
        await until(it.cluster, lambda: it.status("m2", via="m1") is NodeState.READY, 60)
        await until(it.cluster, lambda: not it.node("m2").view().is_manager)
        assert roles(it.cluster, machine) == [RaftRole.LEADER]

    run(scene)


def test_invariant_fails_without_adoption(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(adoption, "MAX_TASKS", 0)

    async def scene(it: Disaster) -> None:
        play = Scene(it)
        await play.deploy_and_back_up("front")
        await play.update("front", spec("front", 2))
        await play.restore({"front": OBSTACLES["missing"]})
        assert await it.reconnect("w1") == ""
        await until(it.cluster, lambda: bool(play.checker.failures))
        assert play.checker.failures[0][0] == "restore-keeps-serving"

    run(scene)
