"""Managers that reach others and are not reached themselves: scenes in a whole simulated cluster, which must end at
rest."""

from __future__ import annotations

import asyncio
from collections.abc import Collection

import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.ports import RaftRole
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.transport import SimTransport
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.test_addresses import known
from tests.sim.scenarios.test_membership import make, play, roles, tasks_of, until

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("again", [False, True])
def test_a_manager_that_nobody_reaches_at_its_address_gets_no_seat_there(again: bool) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        box.secondary_address, box.unplugged = (
            "203.0.113.1",
            True,
        )  # it reaches the others, they do not reach it
        take_down(box, power=False)
        box.start()
        await until(cluster, lambda: bool(box.program_state.get("joined")))
        await cluster.operator.set_role(cluster.operator.node_of(box), "manager")
        view = box.program_state["node"].view
        await until(cluster, lambda: "do not reach this one at its address 203.0.113.1:2377" in view().error)
        assert not any("203.0.113" in address for address in known(cluster))
        if again:
            await make(cluster, box, "worker")
        else:
            box.unplugged = False
            await until(cluster, lambda: roles(cluster, box) == [RaftRole.FOLLOWER], 40)
        await until(cluster, lambda: not view().error)
        box.unplugged = False

    play(scene)


def test_leaders_that_nobody_reaches_do_not_hand_over_to_each_other_for_ever() -> None:
    """All sit behind addresses that are translated since they joined: 43 leaders in 150 s."""

    async def scene(cluster: ClusterScenario) -> None:
        boxes = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        for box in boxes:
            box.secondary_address, box.unplugged = f"203.0.113.{box.name[1:]}", True
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(150)
        assert len(cluster.raft_checker.leaders) - before < 10
        for box in boxes:
            box.unplugged = False

    play(scene)


def test_managers_that_reach_only_one_other_each_change_leaders_ever_more_rarely(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The pause was never kept, since the one that had handed over did not lead any more: 18 leaders in 450 s."""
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

    play(scene)


def shut(patches: pytest.MonkeyPatch, boxes: Collection[SimMachine]) -> None:
    """A firewall on these machines lets in nothing new; what is open goes on."""
    listener = SimTransport._find_server

    def closed(transport: SimTransport, address: str, answer: asyncio.Future[object]) -> SimTransport | None:
        there = any(address == box.address and transport.host != box.host for box in boxes)
        return None if there else listener(transport, address, answer)

    patches.setattr(SimTransport, "_find_server", closed)


@pytest.mark.parametrize("others", [0, 1])
def test_a_leader_whose_port_is_shut_hands_over_to_one_that_is_reached(
    monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    """The log went on over the connections that this manager had opened itself, it led, and no node had a leader."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = sorted(
            (cluster.sim.machines[name] for name in ("m1", "m2", "m3")), key=SimMachine.is_leader
        )
        closed = managers[2 - others :]
        shut(monkeypatch, closed)
        await until(cluster, lambda: any(box.is_leader() for box in managers[: 2 - others]), 40)
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(100)
        assert len(cluster.raft_checker.leaders) == before, "it stays with that one"
        assert {node.status.state for node in cluster.latest.nodes} == {NodeState.READY}
        monkeypatch.undo()

    play(scene)


@pytest.mark.parametrize("dead", [0, 1])
def test_a_leader_that_is_reached_goes_on_leading(monkeypatch: pytest.MonkeyPatch, dead: int) -> None:
    """The others are not, and it took that for its own fault: every minute one led whom no node reached."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        leader = next(box for box in managers if box.is_leader())
        others = [box for box in managers if box is not leader]
        for box in others[:dead]:
            take_down(box, power=True)
        shut(monkeypatch, others)
        before = len(cluster.raft_checker.leaders)
        await asyncio.sleep(100)
        assert leader.is_leader()
        assert len(cluster.raft_checker.leaders) == before
        monkeypatch.undo()

    play(scene)


def test_a_leader_that_nobody_reaches_hands_over_to_one_whose_log_goes_on(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The other one's disk was full, it answered all the same, and was to take over again and again."""

    async def scene(cluster: ClusterScenario) -> None:
        managers = [cluster.sim.machines[name] for name in ("m1", "m2", "m3")]
        leader = next(box for box in managers if box.is_leader())
        full = min((box for box in managers if box is not leader), key=cluster.operator.node_of)
        full.storage.capacity = full.storage.used
        await tasks_of(cluster, 1)
        await until(cluster, lambda: roles(cluster, full) == [RaftRole.STOPPED])
        shut(monkeypatch, [leader])
        await until(cluster, lambda: not leader.is_leader(), 40)
        full.storage.capacity = None
        monkeypatch.undo()

    play(scene)
