"""Split brain: `init --force-new-cluster` on a partitioned manager, after which the partition heals.

The two histories conflict, so single-cluster invariants do not apply. Instead, data that only one side has
must not be lost without an operator's action.
"""

import asyncio
import json
from typing import Any

import pytest

from swarmpy.manager.membership.roles import RoleManager
from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node
from swarmpy.ports import RaftRole, TransportError
from swarmpy.sim.fakes.environment import SimMachine
from tests.sim.scenarios.scripted import ensure_role, roles, running_tasks, until
from tests.sim.scenarios.split_brain import SplitBrain, run_scenario

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("known", [False, True])
def test_manager_promoted_after_partition_keeps_its_log(known: bool) -> None:
    """Regression: the new cluster treated it as a worker, and it deleted its log. With `known`, the new
    cluster has seen the promotion but not the Raft membership, and would have mixed the two histories.
    """

    async def scene(split: SplitBrain) -> None:
        cluster, machine = split.cluster, split.machines["w1"]
        if known:
            split.member("w1")._raft_member._request_join = _fail_join
            await ensure_role(cluster, machine, "manager")
            heard = split.member("w1").record.node_id
            await until(cluster, lambda: _state(split, "m3").nodes[heard].role is Role.MANAGER)
            await asyncio.sleep(1)
        split.partition()
        if known:
            split.member("w1")._raft_member._request_join = split.member("w1")._request_membership
        else:
            await ensure_role(cluster, machine, "manager")
        await until(cluster, lambda: roles(cluster, machine) == [RaftRole.FOLLOWER])
        await split.force_new_cluster()
        await split.reconnect()
        assert split.member_id("w1") == (0, True, True)
        assert "--force-new-cluster" in split.member("w1").problem
        voters = split.cluster.log_of(split.machines["m3"]).status().members  # type: ignore[union-attr]
        assert len(voters) == 1

        if known:
            await split.set_role("w1", "worker")
            await until(cluster, lambda: split.member("w1").record.generation == 1)
        await split.set_role("w1", "manager")
        await split.wait_for_voter("w1")
        assert not split.member("w1").problem

    run_scenario(scene)


def test_manager_excluded_by_new_cluster_reports_problem() -> None:
    async def scene(split: SplitBrain) -> None:
        split.partition()
        await split.force_new_cluster()
        await split.reconnect()
        assert split.member_id("m1") == (0, True, True)
        assert "--force-new-cluster" in split.member("m1").problem
        await split.set_role("m1", "worker")
        await until(split.cluster, lambda: split.member("m1").record.generation == 1)
        await split.set_role("m1", "manager")
        await split.wait_for_voter("m1")

    run_scenario(scene)


def test_delayed_promotion_is_not_a_new_operator_action(monkeypatch: pytest.MonkeyPatch) -> None:
    """Regression: the new cluster executed a promotion requested before the partition as if it were its own,
    and the node deleted the log that it had as a manager of the old cluster.
    """
    settle = RoleManager._reconcile_role

    async def scene(split: SplitBrain) -> None:
        cluster = split.cluster
        leader = next(machine for machine in cluster.sim.running if machine.is_leader())
        if leader.name == "m3":
            await cluster.operator.transfer_leadership(leader)
            await until(
                cluster,
                lambda: any(machine.is_leader() and machine.name != "m3" for machine in cluster.sim.running),
            )
        held = asyncio.Event()

        async def later(service: RoleManager, node: Node) -> bool:
            await held.wait()
            return await settle(service, node)

        monkeypatch.setattr(RoleManager, "_reconcile_role", later)
        node_id = split.member("w1").record.node_id
        await ensure_role(cluster, split.machines["w1"], "manager")
        await until(cluster, lambda: _state(split, "m3").nodes[node_id].view.role == "manager")
        split.partition()
        monkeypatch.undo()
        held.set()
        await until(cluster, lambda: roles(cluster, split.machines["w1"]) == [RaftRole.FOLLOWER])
        await split.force_new_cluster()
        await until(cluster, lambda: _state(split, "m3").nodes[node_id].role is Role.MANAGER)
        await split.reconnect()
        assert split.member_id("w1") == (0, True, True)

    run_scenario(scene)


def test_old_cluster_can_end_accidental_new_cluster() -> None:
    """Regression: after the partitioned manager was demoted, no peer dialed it and both clusters kept
    running.
    """

    async def scene(split: SplitBrain) -> None:
        cluster, machine = split.cluster, split.machines["m3"]
        node_id = split.member("m3").record.node_id
        split.partition()
        await split.force_new_cluster()
        while _state(split, "m1").nodes[node_id].role is Role.MANAGER:
            await cluster.operator.set_role(node_id, "worker")
            await asyncio.sleep(0.1)
        await split.reconnect()
        machine.kill()
        machine.start()
        await until(cluster, lambda: cluster.state_of(machine) is None)
        assert any(split.machines[name].is_leader() for name in ("m1", "m2"))

    run_scenario(scene)


def test_old_cluster_can_be_recovered_instead() -> None:
    """The log of an excluded manager can still be used to force a new cluster."""

    async def scene(split: SplitBrain) -> None:
        cluster = split.cluster
        split.partition()
        await until(cluster, lambda: any(split.machines[name].is_leader() for name in ("m1", "m2")))
        spec = json.dumps({"Name": "late", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}})
        while not await cluster.operator.submit(lambda _: CreateService(id="late", spec=spec), "create"):
            await asyncio.sleep(0.1)
        await until(cluster, lambda: bool(_state(split, "m1").services.get("late")))
        await split.force_new_cluster("m3")
        await split.reconnect()
        split.machines["m3"].kill()
        await split.force_new_cluster("m1")
        assert _state(split, "m1").services.get("late")
        await until(cluster, lambda: any(running(split.machines[name]) for name in ("m1", "m2", "w1")), 60)

    run_scenario(scene)


def test_node_joined_after_partition_keeps_its_containers() -> None:
    """Regression: the node mistook being unknown to the new cluster for removal, and stopped its
    containers.
    """

    async def scene(split: SplitBrain) -> None:
        cluster = split.cluster
        spec = {
            "Name": "agent",
            "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
            "Mode": {"Global": {}},
        }
        assert await cluster.operator.submit(lambda _: CreateService(id="a", spec=json.dumps(spec)), "create")
        split.partition()
        late = cluster.operator.add_machine("worker")
        assert late is not None
        late.start()
        await until(cluster, lambda: bool(running(late)))
        held = running(late)
        await split.force_new_cluster()
        await split.reconnect()
        assert running(late) == held
        assert "node is unknown to the managers" in split.member(late.name).problem

    run_scenario(scene)


def test_removed_node_still_stops_its_containers() -> None:
    async def scene(split: SplitBrain) -> None:
        cluster, machine = split.cluster, split.machines["w1"]
        await running_tasks(cluster, 8)
        node_id = cluster.operator.node_of(machine)
        machine.kill()
        await until(cluster, lambda: cluster.latest.nodes[node_id].status.state is NodeState.DOWN, 60)
        assert await cluster.operator.remove(node_id, force=False)
        machine.start()
        assert running(machine)
        await until(cluster, lambda: not running(machine), 60)

    run_scenario(scene)


def running(machine: SimMachine) -> set[str]:
    """Return the IDs of the machine's running containers."""
    return {container.id for container in machine.dockerd.all_containers if container.state == "running"}


async def _fail_join(_body: object) -> Any:
    raise TransportError("no manager is reachable")


def _state(split: SplitBrain, name: str) -> Any:
    return split.cluster.state_of(split.machines[name])
