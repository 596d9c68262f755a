"""A host that shuts down takes its tasks out of the load balancers and lets them stop, whatever its role."""

import asyncio
import json
from collections import Counter

import pytest

from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import shutdown
from swarmpy.plan.nodes import status
from swarmpy.sim.fakes.containers import Behaviour, Container
from swarmpy.sim.faults.base import take_down
from swarmpy.state.cluster_state import ClusterState
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sample, sweep

STOP_TIME, GRACE = 75.0, 90
"""Longer than the 60 s that a replacement waits by default."""
STOP_CODE = 3
"""The exit code after a graceful stop. It must not count as a failure."""


class Hosts(ClusterHarness):
    """A cluster that runs one slow-stopping, published task on each node."""

    def __init__(self, managers: int, workers: int, *, seed: int = 5) -> None:
        super().__init__(managers, workers, seed=seed)
        self.names = list(self.stage.machines)
        self.signalled: list[Container] = []
        self.routed_at_signal: list[str] = []
        """The nodes whose routing mesh still had a task when it got its stop signal."""
        self.most_per_slot = 0
        for box in self.stage.machines.values():
            box.dockerd.behaviours["db:1"] = Behaviour(stop_time=(STOP_TIME, STOP_TIME), stop_code=STOP_CODE)
            box.dockerd.on_signal = self._on_signal

    @property
    def leader(self) -> str:
        return next(name for name in self.names if self.box(name).is_leader())

    @property
    def state(self) -> ClusterState:
        return self.node(self.leader)._member._manager.store.state

    async def deploy(self, mode: dict | None = None, labels: dict | None = None, **container: object) -> None:
        spec = {
            "Name": "db",
            "Labels": labels or {},
            "Mode": mode or {"Replicated": {"Replicas": len(self.names)}},
            "TaskTemplate": {
                "ContainerSpec": {"Image": "db:1", "StopGracePeriod": GRACE * SECOND, **container},
                "RestartPolicy": {"Condition": "on-failure", "MaxAttempts": 1},
            },
            "UpdateConfig": {"Order": "start-first"},
            "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
        }
        await self.on("m1", lambda: self.control("m1").submit(CreateService(id="db", spec=json.dumps(spec))))
        await self.until(lambda: all(map(self.running, self.names)))
        await asyncio.sleep(10)
        self.addresses = {
            task.id: task.networks[0].addresses[0].partition("/")[0] for task in self.state.tasks
        }
        assert all(self._routed_by(key) == self.names for key in self.addresses)

    async def shut_down(self, name: str) -> bool:
        """Shut the host down as the daemon and systemd do. Return whether its tasks were stopped."""
        node = self.node(name)

        async def work() -> bool:
            stopped = await node.stop_tasks()
            await node.stop(host_shutdown=stopped)
            return stopped

        done = self.stage.loop.spawn(self.box(name).process, work())
        while not done.done():
            slots = Counter(item.name.split(".")[1] for item in self._running_containers())
            self.most_per_slot = max([self.most_per_slot, *slots.values()])
            await asyncio.sleep(0.1)
        assert not (done.result() and self.running(name))
        take_down(self.box(name), power=True)
        return done.result()

    def assert_graceful(self, count: int) -> None:
        assert [item.exit_code for item in self.signalled] == [STOP_CODE] * count
        assert self.most_per_slot == 1

    async def assert_recovers(self) -> None:
        for name in self.names:
            self.box(name).start()
        await self.until(lambda: len(self.running()) == len(self.names), 90)
        await asyncio.sleep(10)
        assert {task.status.state for task in self.state.tasks} == {TaskState.RUNNING, TaskState.SHUTDOWN}
        assert all(status.is_usable(node) for node in self.state.nodes)

    def _running_containers(self) -> list[Container]:
        boxes = self.stage.machines.values()
        return [item for box in boxes for item in box.dockerd.all_containers if item.state == "running"]

    def _routed_by(self, task_id: str) -> list[str]:
        address = repr(self.addresses.get(task_id, "unknown"))
        return [name for name in self.names if address in _backends(self.box(name).kernel)]

    def _on_signal(self, container: Container) -> None:
        self.signalled.append(container)
        self.routed_at_signal += self._routed_by(container.labels["com.docker.swarm.task.id"])


def _backends(kernel) -> str:
    mesh = kernel.netfilter.mesh
    return repr([port.backends for port in mesh.table.ports]) if mesh else ""


@pytest.mark.parametrize("role", sample(["worker", "follower", "leader"], "leader"))
def test_tasks_leave_the_load_balancers_and_stop_before_their_replacements_start(role: str) -> None:
    hosts = Hosts(3, 1)

    async def scenario() -> None:
        await hosts.deploy()
        follower = next(name for name in ("m1", "m2") if name != hosts.leader)
        name = {"worker": "w1", "follower": follower, "leader": hosts.leader}[role]
        node_id = hosts.view(name).node_id
        assert await hosts.shut_down(name)
        assert hosts.state.nodes[node_id].status.state is NodeState.DOWN, "and there is a leader at once"
        assert not hosts.routed_at_signal
        hosts.assert_graceful(1)
        await hosts.until(lambda: len(hosts.running()) == 4, 4)  # without the restart delay of 5 s
        await hosts.assert_recovers()

    hosts.run(scenario)


def test_a_task_with_a_single_writer_volume_starts_on_the_same_node_after_the_boot() -> None:
    hosts = Hosts(1, 1)

    async def scenario() -> None:
        mount = {"Type": "volume", "Source": "data-{{.Task.Slot}}", "Target": "/data"}
        await hosts.deploy(Mounts=[mount])
        volumes = {(item.name, item.node_id) for item in hosts.state.volumes}
        assert await hosts.shut_down("w1")
        hosts.assert_graceful(1)
        await asyncio.sleep(60)
        assert len(hosts.running()) == 1
        await hosts.assert_recovers()
        assert len(hosts.running("w1")) == 1
        assert {(item.name, item.node_id) for item in hosts.state.volumes} == volumes

    hosts.run(scenario)


def test_leader_fails_while_a_node_shuts_down() -> None:
    hosts = Hosts(3, 1)

    async def scenario() -> None:
        await hosts.deploy(labels={"io.swarmpy.drain-delay": "20"})
        stopping = asyncio.create_task(hosts.shut_down("w1"))
        await asyncio.sleep(5)
        hosts.box(hosts.leader).kill()
        await asyncio.sleep(1)
        for name in ("m1", "m2", "m3"):
            hosts.box(name).start()
        await asyncio.sleep(13)
        assert not hosts.signalled
        assert await stopping
        assert not hosts.routed_at_signal
        hosts.assert_graceful(1)

    hosts.run(scenario)


@pytest.mark.parametrize("mode", [None, {"Global": {}}], ids=["replicated", "global"])
def test_reboots_of_a_single_node_use_no_restart_attempts(mode: dict | None) -> None:
    hosts = Hosts(1, 0)

    async def scenario() -> None:
        await hosts.deploy(mode)
        for count in (1, 2, 3):
            assert await hosts.shut_down("m1")
            hosts.assert_graceful(count)
            await hosts.assert_recovers()
        assert not hosts.routed_at_signal

    hosts.run(scenario)


@pytest.mark.parametrize("seed", sweep([2, 0]))
def test_all_nodes_at_once(seed: int) -> None:
    hosts = Hosts(3, 2, seed=seed)

    async def after(delay: float, name: str) -> bool:
        await asyncio.sleep(delay)
        return await hosts.shut_down(name)

    async def scenario() -> None:
        await hosts.deploy()
        rng = hosts.stage.make_rng("shutdown")
        assert all(await asyncio.gather(*(after(rng.uniform(0, 3 * seed), name) for name in hosts.names)))
        hosts.assert_graceful(5)
        await hosts.assert_recovers()

    hosts.run(scenario)


def test_without_a_leader_the_wait_is_bounded() -> None:
    hosts = Hosts(1, 1)

    async def scenario() -> None:
        await hosts.deploy(labels={"io.swarmpy.drain-delay": "600"})
        take_down(hosts.box("m1"), power=True)
        async with asyncio.timeout(STOP_TIME + 15):
            assert await hosts.shut_down("w1")
        hosts.assert_graceful(1)
        await hosts.assert_recovers()

    hosts.run(scenario)


def test_a_task_that_fails_during_the_shutdown_uses_no_restart_attempt() -> None:
    hosts = Hosts(1, 1)

    async def scenario() -> None:
        await hosts.deploy()
        take_down(hosts.box("m1"), power=True)
        stopping = asyncio.create_task(hosts.shut_down("w1"))
        await asyncio.sleep(shutdown.LEADER_TIMEOUT / 2)
        dockerd = hosts.box("w1").dockerd
        dockerd.exit_container(dockerd.find(min(hosts.running("w1"))), 1)
        assert await stopping
        assert not hosts.signalled
        await hosts.assert_recovers()

    hosts.run(scenario)


def test_tasks_that_cannot_be_stopped_are_not_replaced_at_once() -> None:
    """The Engine has stopped first, as it does without swarmpy-shutdown.service."""
    hosts = Hosts(1, 1)

    async def scenario() -> None:
        await hosts.deploy()
        hosts.box("w1").dockerd.crash()
        async with asyncio.timeout(20):
            assert not await hosts.shut_down("w1")
        await asyncio.sleep(20)
        assert len(hosts.running()) == 1
        await hosts.until(lambda: len(hosts.running()) == 2)

    hosts.run(scenario)
