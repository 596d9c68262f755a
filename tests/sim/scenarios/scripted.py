"""Runs a test's own steps against a simulated cluster."""

import asyncio
import json
from collections.abc import Awaitable, Callable

from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import TaskState
from swarmpy.ports import RaftRole
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario

Scene = Callable[[ClusterScenario], Awaitable[None]]


def run_scenario(scene: Scene, *, seed: int = 1, workers: int = 1) -> ClusterScenario:
    """Form a cluster, run `scene`, and assert that the cluster converges."""
    cluster = ClusterScenario(seed, workers=workers, faults=[])

    async def main() -> None:
        await cluster.form()
        await scene(cluster)
        cluster.sim.heal()
        tidying = asyncio.create_task(cluster.operator.repair_forever())
        await cluster.wait_converged()
        tidying.cancel()
        cluster.run_final_checks()

    cluster.main = main  # type: ignore[method-assign]  # replaces the random workload
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    return cluster


async def until(cluster: ClusterScenario, condition: Callable[[], bool], seconds: float = 30.0) -> None:
    """Wait until `condition` holds."""
    end = cluster.sim.loop.now + seconds
    while not condition():
        assert cluster.sim.loop.now < end, "timed out waiting for the condition"
        await asyncio.sleep(0.1)


def roles(cluster: ClusterScenario, box: SimMachine) -> list[RaftRole]:
    """Return the machine's Raft role in a list, which is empty if it runs no manager."""
    log = cluster.log_of(box)
    return [log.status().role] if log else []


async def ensure_role(cluster: ClusterScenario, box: SimMachine, role: str) -> None:
    """Set the node's desired role, retrying until a manager accepts it."""
    node_id = cluster.operator.node_of(box)
    while cluster.latest_state().nodes[node_id].view.role != role:
        await cluster.operator.set_role(node_id, role)
        await asyncio.sleep(0.1)


def is_worker(cluster: ClusterScenario, box: SimMachine) -> bool:
    """Whether the machine runs no manager."""
    return cluster.state_of(box) is None


async def running_tasks(cluster: ClusterScenario, replicas: int) -> dict[str, str]:
    """Create a service if needed, wait for `replicas` running tasks, and return their node IDs by task ID."""
    if not cluster.latest.services.rows:
        spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}}
        made = json.dumps({**spec, "Mode": {"Replicated": {"Replicas": replicas}}})
        assert await cluster.operator.submit(lambda _: CreateService(id="web", spec=made), "create web")

    def running() -> dict[str, str]:
        return {task.id: task.node_id for task in cluster.latest.tasks.rows.values()
                if task.status.state is task.desired is TaskState.RUNNING}  # fmt: skip

    await until(cluster, lambda: len(running()) == replicas)
    return running()


def raft_addresses(cluster: ClusterScenario) -> set[str]:
    """Return the Raft member addresses known to any running manager."""
    logs = [log.status() for box in cluster.sim.running if (log := cluster.log_of(box))]
    return {member.address for status in logs for member in status.members}
