"""A machine that starts with a copy of another node's state directory."""

import asyncio
import copy

import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.node.node import Node
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import run_scenario, running_tasks, until
from tests.sim.selection import sample

COPY_HOST = "192.168.1.99"


def start_copy(cluster: ClusterScenario, original: SimMachine) -> SimMachine:
    """Boot a copy of the machine's disk, unknown to the checkers, at another address."""

    async def program(machine: SimMachine) -> None:
        node = machine.program_state["node"] = Node(
            SimDependencies(machine, cluster.settings, lambda *_: None)
        )
        await node.start()
        await asyncio.Event().wait()

    machine = SimMachine(cluster.sim, "copy", COPY_HOST, program, original.role)
    machine.storage = copy.deepcopy(original.storage)
    machine.start()
    return machine


def error_of(machine: SimMachine) -> str:
    node = machine.program_state.get("node")
    return node.view().error if node else ""


@pytest.mark.parametrize("role", sample(["worker", "follower", "leader"], "worker", "leader"))
def test_copy_is_turned_away(role: str) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        before = await running_tasks(cluster, 8)
        machines = cluster.sim.with_role("worker" if role == "worker" else "manager")
        original = next(machine for machine in machines if machine.is_leader() == (role == "leader"))
        node_id = cluster.operator.node_of(original)
        member_address = cluster.latest.nodes[node_id].manager_address
        clone = start_copy(cluster, original)
        await until(cluster, lambda: f"which is running at {original.host}" in error_of(clone), 30)
        await asyncio.sleep(10)
        node = cluster.latest.nodes[node_id]
        assert (node.status.address, node.manager_address) == (original.host, member_address)
        assert COPY_HOST in node.status.message
        assert original.host in node.status.message
        assert clone.dockerd.all_containers == []

        clone.kill()
        clone.start()
        await asyncio.sleep(5)
        assert "To join as a new node" in error_of(clone)
        await cluster.sim.loop.spawn(clone.process, clone.program_state["node"].leave(force=True))
        await asyncio.sleep(1)
        assert cluster.latest.nodes[node_id].status == node.status
        assert await running_tasks(cluster, 8) == before
        clone.kill()

    run_scenario(scene)


@pytest.mark.parametrize("failover", [False, True])
def test_copy_waits_for_original_without_session(failover: bool) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await running_tasks(cluster, 8)
        original = cluster.sim.machines["w1"]
        node_id = cluster.operator.node_of(original)
        leader = next(machine for machine in cluster.sim.running if machine.is_leader())
        stopped = [original, leader] if failover else [original]
        for machine in stopped:
            take_down(machine, power=False)
        clone = start_copy(cluster, original)
        await asyncio.sleep(6)
        assert cluster.latest.nodes[node_id].status.address == original.host
        for machine in stopped:
            machine.start()
        await until(cluster, lambda: "is a copy" in error_of(clone), 30)
        assert not error_of(original)
        clone.kill()

    run_scenario(scene)


def test_copy_cannot_leave_for_the_original() -> None:
    """The copy is told to leave before the leader has turned it away."""

    async def scene(cluster: ClusterScenario) -> None:
        await running_tasks(cluster, 8)
        original = cluster.sim.machines["w1"]
        node_id = cluster.operator.node_of(original)
        before = cluster.latest.nodes[node_id].status
        clone = start_copy(cluster, original)
        clone.dockerd.hang()  # without a description of its Engine, the agent opens no session
        await asyncio.sleep(1)
        await cluster.sim.loop.spawn(clone.process, clone.program_state["node"]._member.notify_leave())
        await asyncio.sleep(1)
        assert cluster.latest.nodes[node_id].status == before
        clone.kill()

    run_scenario(scene)


def test_reboot_at_new_address_is_not_a_copy() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await running_tasks(cluster, 8)
        machine = cluster.sim.machines["w1"]
        node_id = cluster.operator.node_of(machine)
        take_down(machine, power=True)
        await asyncio.sleep(3)
        machine.change_address(COPY_HOST)
        machine.start()
        await until(cluster, lambda: cluster.latest.nodes[node_id].status.address == COPY_HOST, 1.4)
        status = cluster.latest.nodes[node_id].status
        assert (status.state, status.message) == (NodeState.READY, "")

    run_scenario(scene)
