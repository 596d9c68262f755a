"""Failure detection: a dead host is marked down quickly, and a reachable one is given more time."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.liveness import RESTART_GRACE
from swarmpy.sim.faults.base import _find_leader, take_down
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.sim.scenarios.scripted import run_scenario, running_tasks, until


async def wait_for_state(
    cluster: ClusterScenario, node_id: str, state: NodeState, seconds: float = 30.0
) -> None:
    await until(cluster, lambda: cluster.latest.nodes[node_id].status.state is state, seconds)


@pytest.mark.parametrize("name", ["w1", "m1"])
def test_slow_daemon_restart_keeps_tasks(name: str) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        before, box = await running_tasks(cluster, 8), cluster.sim.machines[name]
        take_down(box, power=False)
        await asyncio.sleep(8)
        box.start()
        await asyncio.sleep(5)
        assert await running_tasks(cluster, 8) == before

    run_scenario(scene)


def test_killed_daemon_is_marked_down() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        node_id = cluster.operator.node_of(box)
        await wait_for_state(cluster, node_id, NodeState.READY)
        take_down(box, power=False)
        await wait_for_state(cluster, node_id, NodeState.DOWN, 10.2)

    run_scenario(scene)


def test_past_partitions_do_not_delay_detection() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box = cluster.sim.machines["w1"]
        node_id = cluster.operator.node_of(box)
        for _ in range(3):
            repair = cluster.sim.net.partition(
                [box.host], [machine.host for machine in cluster.sim.machines.values()]
            )
            await wait_for_state(cluster, node_id, NodeState.DOWN)
            repair()
            await wait_for_state(cluster, node_id, NodeState.READY)
        take_down(box, power=True)
        await wait_for_state(cluster, node_id, NodeState.DOWN, 4.7)

    run_scenario(scene)


@contextmanager
def slow_commits(seconds: float) -> Iterator[None]:
    propose = RaftLog.propose

    async def slowly(log: RaftLog, entry: bytes) -> Any:
        await asyncio.sleep(seconds)
        return await propose(log, entry)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(RaftLog, "propose", slowly)
        yield


async def seconds_until_down(cluster: ClusterScenario, node_id: str) -> float:
    started = cluster.sim.loop.now
    await wait_for_state(cluster, node_id, NodeState.DOWN)
    return cluster.sim.loop.now - started


def test_probe_is_timely_despite_slow_commits() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        box, loop = cluster.sim.machines["w1"], cluster.sim.loop
        await running_tasks(cluster, 8)
        with slow_commits(2.5):
            loop.pause(box.process)
            assert await seconds_until_down(cluster, cluster.operator.node_of(box)) > 9
        loop.resume(box.process)

    run_scenario(scene)


def test_old_leader_is_probed_in_time_after_long_election() -> None:
    """Its timeout runs from its last message, so it has almost expired when a new leader is elected."""

    async def scene(cluster: ClusterScenario) -> None:
        await asyncio.sleep(RESTART_GRACE / SECOND)
        stage, box = cluster.sim, _find_leader(cluster.sim)
        node_id = cluster.operator.node_of(box)
        others = [machine.host for machine in stage.machines.values() if machine is not box]
        repair = stage.net.partition(others, others)
        take_down(box, power=False)
        await asyncio.sleep(4)
        with slow_commits(0.6):
            repair()
            assert await seconds_until_down(cluster, node_id) > 5

    run_scenario(scene)


def test_agents_leave_a_deposed_leader_that_still_answers(monkeypatch) -> None:
    async def scene(cluster: ClusterScenario) -> None:
        before = await running_tasks(cluster, 8)
        driver = cluster.log_of(_find_leader(cluster.sim))._driver
        with monkeypatch.context() as patch:
            patch.setattr(driver, "_step", lambda: asyncio.sleep(20))
            await asyncio.sleep(6)
        assert {node.status.state for node in cluster.latest.nodes} == {NodeState.READY}
        await asyncio.sleep(20)
        assert await running_tasks(cluster, 8) == before

    run_scenario(scene)


def test_a_new_leader_with_a_slow_first_commit_marks_no_healthy_node_down() -> None:
    async def scene(cluster: ClusterScenario) -> None:
        await asyncio.sleep(RESTART_GRACE / SECOND)
        old = _find_leader(cluster.sim)
        with slow_commits(6):
            take_down(old, power=True)
            await asyncio.sleep(4)
        await wait_for_state(
            cluster, next(one.id for one in cluster.latest.nodes if one.hostname == old.name), NodeState.DOWN
        )
        assert [one.hostname for one in cluster.latest.nodes if one.status.state is NodeState.DOWN] == [
            old.name
        ]

    run_scenario(scene)
