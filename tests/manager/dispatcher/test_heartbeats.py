"""Who is silent, and who is not: what the leader takes for a lost node."""

from __future__ import annotations

import asyncio

import pytest

from swarmpy.model import messages as m
from swarmpy.model.commands import JoinNode, ObserveNode
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.plan.liveness import down_timeout
from tests.manager.dispatcher.test_dispatcher import Cluster, cluster, hear

__all__ = ["cluster"]


async def test_silence_makes_suspect_and_a_beat_cures(cluster: Cluster) -> None:
    end, _ = cluster.dial("w1")
    await hear(end, m.Assignments)
    cluster.dispatcher.sessions["w1"].last_seen -= 2.5
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    await end.send(m.to_body(m.Heartbeat(seq=1)))
    await cluster.node_is("w1", NodeState.READY)
    await end.close()


async def test_a_node_that_is_told_much_is_not_silent(cluster: Cluster) -> None:
    """Over a slow connection all tables of a large network take longer than a node may be silent, and nobody read what
    it said before the answer to what it had said had its turn."""
    end, _ = cluster.dial("w1")
    await hear(end, m.Assignments)
    session = cluster.dispatcher.sessions["w1"]
    async with session.send_lock:  # as while something is sent
        await end.send(m.to_body(m.Heartbeat(seq=1)))
        await asyncio.sleep(0.1)
        session.last_seen -= 2.5
        await asyncio.sleep(1.2)  # the dispatcher looks every half second
        assert cluster.store.state.nodes["w1"].status.state is NodeState.READY
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    await end.close()


async def test_nodes_that_fall_silent_together_are_suspect_together(cluster: Cluster) -> None:
    """One commit after the other, five hundred nodes of a lost site took ten seconds."""
    names = [f"x{number}" for number in range(20)]
    for name in names:
        await cluster.writer.submit(JoinNode(id=name, role=Role.WORKER, address="10.9.0.2", certificate=""))
    serving = [cluster.dial(name)[1] for name in names]
    for name in names:
        await cluster.node_is(name, NodeState.READY)
    before = len(cluster.log.entries)
    for session in cluster.dispatcher.sessions.values():
        session.last_seen -= 2.5
    for name in names:
        await cluster.node_is(name, NodeState.DISCONNECTED)
    assert len(cluster.log.entries) - before <= 3
    for item in serving:
        item.cancel()


async def test_a_shorter_heartbeat_does_not_count_for_a_node_that_keeps_the_longer(cluster: Cluster) -> None:
    """A node went on beating as it had been told, and was down again and again."""
    end, _ = cluster.dial("w1")
    await hear(end, m.Assignments)
    session = cluster.dispatcher.sessions["w1"]
    assert session.period == 5
    session.period = 60
    session.last_seen -= 12
    await cluster.dispatcher._heartbeats.check_nodes()
    assert not session.suspect
    session.last_seen -= 13
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    cluster.clock.mono += 0.5  # in which its machine might have answered
    await cluster.node_is("w1", NodeState.DOWN)
    await end.close()


async def test_a_leader_that_stood_still_takes_no_node_for_silent(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """All that its nodes had said meanwhile was still to be read."""
    end, _ = cluster.dial("w1")
    await hear(end, m.Assignments)
    heartbeats = cluster.dispatcher._heartbeats
    find, looks, looked = heartbeats.check_nodes, list[float](), asyncio.Event()

    async def look() -> None:
        assert cluster.store.state.nodes["w1"].status.state is NodeState.READY
        looks.append(asyncio.get_running_loop().time())
        looked.set()
        await find()

    monkeypatch.setattr(heartbeats, "check_nodes", look)
    await looked.wait()
    cluster.clock.mono += 2.5
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    assert looks[1] - looks[0] > 0.9, "one look of two a second is left out"
    await end.close()


async def test_the_machine_that_led_is_silent_since_it_was_last_heard_as_leader(cluster: Cluster) -> None:
    """A new leader gives all nodes their time to come back; the one whose silence made it the leader had a part
    of its time already, or it would be down an election later than any other."""
    await cluster.writer.submit(ObserveNode(node="w1", state=NodeState.UNKNOWN))
    now = cluster.store.state.at
    cluster.log.silence = {"w1.1": 1.5}
    await asyncio.sleep(0)
    assert cluster.store.state.nodes["w1"].status.state is NodeState.UNKNOWN
    cluster.log.silence = {"w1.1": 2.5}
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    status = cluster.store.state.nodes["w1"].status
    assert now - status.since == 2_500_000_000
    assert down_timeout(cluster.store.state, status.state) == 4_500_000_000
