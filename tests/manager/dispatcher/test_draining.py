"""Draining: a task is stopped only after all nodes confirm its removal or the timeout expires."""

import asyncio

import pytest

from swarmpy.model import messages as m
from swarmpy.model.commands import (
    CreateNetwork,
    CreateService,
    JoinNode,
    ObserveNode,
    RemoveService,
)
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.network import draining
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT
from tests.manager.dispatcher.harness import Cluster, cluster, drained, receive
from tests.manager.fakes import Pipe

__all__ = ["cluster"]

NET = "n" * 25
SPEC = (
    '{"Name":"web","Labels":{"io.swarmpy.drain-delay":"0.01"},"Mode":{"Replicated":{"Replicas":1}},'
    '"TaskTemplate":{"ContainerSpec":{"Image":"web:1"},"Networks":[{"Target":"front"}]}}'
)


def test_wait_terminates_when_clock_lags_timers() -> None:
    """The remaining wait must not become too small to advance the clock, or the dispatcher would spin."""
    leaver = draining.DrainingTask("t1", 1, since=0.0, delay=1.0, acked_at=0.0)
    now, steps = 0.0, 0
    while left := draining.remaining_wait(now, leaver, ()):
        now, steps = now + 0.99 * left, steps + 1
        assert steps < 5


async def running(cluster: Cluster) -> tuple[Pipe, str]:
    """Run a service on w1 in a network, with w1's session up to date and acknowledged."""
    await drained(cluster)
    await cluster.writer.submit(CreateNetwork(id=NET, spec='{"Name":"front","Driver":"overlay"}'))
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    await cluster.writer.submit(CreateService(id="s1", spec=SPEC))
    tables = await receive(end, m.NetworkUpdates)
    assert isinstance(tables, m.NetworkUpdates)
    assert [delta.head.name for delta in tables.deltas] == ["front"]
    told = await receive(end, m.Assignments)
    assert isinstance(told, m.Assignments)
    assert told.seq > tables.seq
    assert told.tasks[0].networks[0].addresses == ("10.1.0.3/24",)
    key = told.tasks[0].id
    await end.send(m.to_body(m.StatusBatch(number=1, items=((key, TaskStatus(state=TaskState.RUNNING)),))))
    serving = await receive(end, m.NetworkUpdates)
    assert isinstance(serving, m.NetworkUpdates)
    assert [endpoint.serving for endpoint in serving.deltas[0].endpoints] == [True]
    await end.send(m.to_body(m.Applied(seq=serving.seq)))
    return end, key


async def pass_time(cluster: Cluster, end: Pipe, seconds: float) -> None:
    """Advance the clock with a heartbeat every 0.5 s. The dispatcher's timers use real time, so wake it
    too.
    """
    started = cluster.clock.mono
    while cluster.clock.mono - started < seconds:
        cluster.clock.mono += 0.5
        await end.send(m.to_body(m.Heartbeat(seq=0)))
        cluster.dispatcher.sessions["w1"].dirty.set()
        await asyncio.sleep(0.02)


async def wait_for_stop(cluster: Cluster, end: Pipe) -> m.Assignments:
    """Advance time until the node receives the stop."""
    hearing = asyncio.ensure_future(receive(end, m.Assignments))
    while not hearing.done():
        await pass_time(cluster, end, 0.5)
    told = hearing.result()
    assert isinstance(told, m.Assignments)
    return told


async def test_stop_is_sent_after_all_nodes_ack(cluster: Cluster) -> None:
    end, key = await running(cluster)
    start = cluster.clock.mono
    await cluster.writer.submit(RemoveService(service="s1"))
    gone = await receive(end, m.NetworkUpdates)
    assert isinstance(gone, m.NetworkUpdates)
    assert not any(endpoint.serving for delta in gone.deltas for endpoint in delta.endpoints)
    assert cluster.dispatcher.sessions["w1"].sent_tasks[key].desired == TaskState.RUNNING
    await end.send(m.to_body(m.Applied(seq=gone.seq)))
    told = await wait_for_stop(cluster, end)
    assert [task.desired for task in told.tasks] == [TaskState.REMOVE]
    assert cluster.clock.mono - start < ACK_TIMEOUT
    await end.close()


async def test_waits_for_slow_node(cluster: Cluster) -> None:
    """On hosts overloaded 12 times, acknowledgements take 3 s."""
    end, key = await running(cluster)
    await cluster.writer.submit(RemoveService(service="s1"))
    gone = await receive(end, m.NetworkUpdates)
    assert isinstance(gone, m.NetworkUpdates)
    await pass_time(cluster, end, 6)
    assert cluster.dispatcher.sessions["w1"].sent_tasks[key].desired == TaskState.RUNNING
    await end.send(m.to_body(m.Applied(seq=gone.seq)))
    told = await wait_for_stop(cluster, end)
    assert [task.desired for task in told.tasks] == [TaskState.REMOVE]
    await end.close()


async def test_wait_for_missing_ack_times_out(cluster: Cluster) -> None:
    end, _ = await running(cluster)
    start = cluster.clock.mono
    await cluster.writer.submit(RemoveService(service="s1"))
    await receive(end, m.NetworkUpdates)
    told = await wait_for_stop(cluster, end)
    assert [task.desired for task in told.tasks] == [TaskState.REMOVE]
    assert cluster.clock.mono - start >= ACK_TIMEOUT
    await end.close()


@pytest.mark.parametrize(("down_for", "waits"), [(0.0, True), (draining.DOWN_NODE_GRACE + 1, False)])
async def test_waits_for_disconnected_node_until_down_grace_ends(
    cluster: Cluster, down_for: float, waits: bool
) -> None:
    """Its kernel keeps load balancing with its last tables, so stopping the task early would fail
    requests.
    """
    end, key = await running(cluster)
    join = JoinNode(id="w2", role=Role.WORKER, address="10.0.0.3", certificate="", hostname="w2")
    await cluster.writer.submit(join)
    other, _ = cluster.dial("w2")
    await cluster.node_is("w2", NodeState.READY)
    there = SPEC.replace('"web"', '"db"').replace("]}}", '],"Placement":{"Constraints":["node.id==w2"]}}}')
    await cluster.writer.submit(CreateService(id="s2", spec=there))
    assert [task.node_id for task in cluster.store.state.tasks_of("s2")] == ["w2"]
    await other.close()
    await cluster.node_is("w2", NodeState.DISCONNECTED)
    await cluster.writer.submit(RemoveService(service="s1"))
    start = cluster.clock.mono
    await pass_time(cluster, end, 1)
    await end.send(m.to_body(m.Applied(seq=cluster.dispatcher.sessions["w1"].seq)))
    await pass_time(cluster, end, 3)
    assert cluster.dispatcher.sessions["w1"].sent_tasks[key].desired == TaskState.RUNNING
    await cluster.writer.submit(ObserveNode(node="w2", state=NodeState.DOWN))
    cluster.clock.mono += down_for
    start += down_for
    told = await wait_for_stop(cluster, end)
    assert [task.desired for task in told.tasks] == [TaskState.REMOVE]
    assert (cluster.clock.mono - start >= ACK_TIMEOUT) == waits
    await end.close()


async def test_task_on_down_node_is_no_longer_tracked(cluster: Cluster) -> None:
    """While any task is tracked, every acknowledgement makes the leader scan the tasks of all nodes."""
    end, _ = await running(cluster)
    await cluster.writer.submit(RemoveService(service="s1"))
    await receive(end, m.NetworkUpdates)
    await pass_time(cluster, end, 0.5)
    assert cluster.dispatcher._drains.task_ids()
    await end.close()
    await cluster.node_is("w1", NodeState.DISCONNECTED)
    await cluster.writer.submit(ObserveNode(node="w1", state=NodeState.DOWN))
    assert not cluster.dispatcher._drains.task_ids()


@pytest.mark.parametrize("ends", [True, False])
async def test_waits_for_requests_through_a_route(cluster: Cluster, ends: bool) -> None:
    end, key = await running(cluster)
    await cluster.writer.submit(RemoveService(service="s1"))
    gone = await receive(end, m.NetworkUpdates)
    await end.send(m.to_body(m.Applied(seq=gone.seq, busy=(key,))))
    start = cluster.clock.mono
    await pass_time(cluster, end, 20)
    assert cluster.dispatcher.sessions["w1"].sent_tasks[key].desired == TaskState.RUNNING
    if ends:
        await end.send(m.to_body(m.Applied(seq=gone.seq)))
    await wait_for_stop(cluster, end)
    assert (cluster.clock.mono - start < draining.REQUEST_TIMEOUT) == ends
    await end.close()
