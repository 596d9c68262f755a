"""Heartbeat monitoring: when the leader considers a node unresponsive."""

import asyncio

import pytest

from swarmpy.model import messages as m
from swarmpy.model.commands import JoinNode, ObserveNode
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.plan.nodes.liveness import down_timeout
from tests.manager.dispatcher.harness import Cluster, cluster, receive

__all__ = ["cluster"]


async def test_missed_heartbeats_make_suspect_until_next_heartbeat(cluster: Cluster) -> None:
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    cluster.dispatcher.sessions["w1"].last_seen -= 2.5
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    await end.send(m.to_body(m.Heartbeat(seq=1)))
    await cluster.node_is("w1", NodeState.READY)
    await end.close()


async def test_node_is_not_suspect_during_long_send(cluster: Cluster) -> None:
    """On a slow link, sending a large network's tables can outlast the heartbeat timeout and delay reads."""
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    session = cluster.dispatcher.sessions["w1"]
    async with session.send_lock:  # simulate a send in progress
        await end.send(m.to_body(m.Heartbeat(seq=1)))
        await asyncio.sleep(0.1)
        session.last_seen -= 2.5
        await asyncio.sleep(1.2)  # the dispatcher checks every 0.5 s
        assert cluster.store.state.nodes["w1"].status.state is NodeState.READY
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    await end.close()


async def test_simultaneous_failures_are_committed_together(cluster: Cluster) -> None:
    """With one commit per node, a lost site of 500 nodes would take 10 s."""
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


async def test_shorter_period_applies_only_once_node_confirms(cluster: Cluster) -> None:
    """A node that still uses the longer period must not be marked down repeatedly."""
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    session = cluster.dispatcher.sessions["w1"]
    assert session.period == 5
    session.period = 60
    session.last_seen -= 12
    await cluster.dispatcher._heartbeats.check_nodes()
    assert not session.suspect
    session.last_seen -= 13
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    cluster.clock.mono += 0.5  # time for the TCP probe
    await cluster.node_is("w1", NodeState.DOWN)
    await end.close()


async def test_stalled_leader_marks_no_node_suspect(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Heartbeats that arrived during the stall are still unread."""
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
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


async def test_previous_leader_timeout_counts_from_last_raft_contact(cluster: Cluster) -> None:
    """With a full grace period, the previous leader would be marked down one election later than other
    nodes.
    """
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
