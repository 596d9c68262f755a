"""Managers with outbound but no inbound connectivity, as scripted scenarios that must converge."""

import asyncio
from collections.abc import Collection

import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.ports import RaftRole
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.transport import SimTransport
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import (
    ensure_role,
    raft_addresses,
    roles,
    run_scenario,
    running_tasks,
    until,
)
from tests.sim.selection import sample

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("again", [False, True])
def test_unreachable_manager_does_not_join_raft(again: bool) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        box.secondary_address, box.unplugged = (
            "203.0.113.1",
            True,
        )  # outbound connections work, inbound ones do not
        take_down(box, power=False)
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        await cluster.operator.set_role(cluster.operator.node_of(box), "manager")
        view = box.program_state["node"].view
        await until(cluster, lambda: "other managers cannot connect to 203.0.113.1:2377" in view().error)
        assert not any("203.0.113" in address for address in raft_addresses(cluster))
        if again:
            await ensure_role(cluster, box, "worker")
        else:
            box.unplugged = False
            await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER], 40)
        await until(cluster, lambda: not view().error)
        box.unplugged = False

    run_scenario(scene)


def test_unreachable_leaders_do_not_transfer_endlessly() -> None:
    """Regression: with all managers moved behind NAT after joining, there were 43 leaders in 150 s."""

    async def scene(cluster: ClusterScenario) -> None:
        boxes = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        for box in boxes:
            box.secondary_address, box.unplugged = f"203.0.113.{box.name[1:]}", True
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(150)
        assert len(cluster.raft_checker.leaders) - before < 10
        for box in boxes:
            box.unplugged = False

    run_scenario(scene)


@pytest.mark.full
def test_leadership_transfers_back_off_in_ring_topology(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression: the backoff was lost with each transfer, which gave 18 leaders in 450 s."""
    listener = SimTransport._find_server

    async def scene(cluster: ClusterScenario) -> None:
        boxes = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]

        def ring(
            transport: SimTransport, address: str, answer: asyncio.Future[object]
        ) -> SimTransport | None:
            for number, box in enumerate(boxes):
                if address == box.address and transport.host not in (box.host, boxes[number - 1].host):
                    return None
            return listener(transport, address, answer)

        monkeypatch.setattr(SimTransport, "_find_server", ring)
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(450)
        assert len(cluster.raft_checker.leaders) - before <= 11
        monkeypatch.undo()

    run_scenario(scene)


def block_inbound(patches: pytest.MonkeyPatch, boxes: Collection[SimMachine]) -> None:
    """Block new inbound connections to these machines. Established ones keep working."""
    listener = SimTransport._find_server

    def closed(transport: SimTransport, address: str, answer: asyncio.Future[object]) -> SimTransport | None:
        there = any(address == box.address and transport.host != box.host for box in boxes)
        return None if there else listener(transport, address, answer)

    patches.setattr(SimTransport, "_find_server", closed)


@pytest.mark.parametrize("others", sample([0, 1], 1))
def test_firewalled_leader_transfers_to_reachable_manager(
    monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    """Regression: it stayed leader over its outbound Raft connections, but no node could reach it."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = sorted(
            (cluster.sim.machines[name] for name in ("m1", "m2", "m3")), key=SimMachine.is_leader
        )
        closed = managers[2 - others :]
        block_inbound(monkeypatch, closed)
        await until(cluster, lambda: any(box.is_leader() for box in managers[: 2 - others]), 40)
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(100)
        assert len(cluster.raft_checker.leaders) == before, "leadership must be stable"
        assert {node.status.state for node in cluster.latest.nodes} == {NodeState.READY}
        monkeypatch.undo()

    run_scenario(scene)


@pytest.mark.parametrize("dead", sample([0, 1], 1))
def test_reachable_leader_keeps_leadership(monkeypatch: pytest.MonkeyPatch, dead: int) -> None:
    """Regression: it blamed itself for unreachable peers, and transferred leadership to one every minute."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        leader = next(box for box in managers if box.is_leader())
        others = [box for box in managers if box is not leader]
        for box in others[:dead]:
            take_down(box, power=True)
        block_inbound(monkeypatch, others)
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(100)
        assert leader.is_leader()
        assert len(cluster.raft_checker.leaders) == before
        monkeypatch.undo()

    run_scenario(scene)


def test_unreachable_leader_transfers_to_manager_with_working_log(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression: a manager with a full disk still responded, and was repeatedly chosen as the target."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        leader = next(box for box in managers if box.is_leader())
        full = min((box for box in managers if box is not leader), key=cluster.operator.node_of)
        full.storage.capacity = full.storage.used
        await running_tasks(cluster, 1)
        await until(cluster, lambda: roles(cluster, full) == [RaftRole.STOPPED])
        block_inbound(monkeypatch, [leader])
        await until(cluster, lambda: not leader.is_leader(), 40)
        full.storage.capacity = None
        monkeypatch.undo()

    run_scenario(scene)
