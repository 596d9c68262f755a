"""Hung creates, exits during Engine outages, and cleanup after leaving a cluster."""

import asyncio
import json
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from swarmpy.agent.cleanup import force_remove_containers, remove_leftovers
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import EngineError
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import AgentRig, make_task


@pytest.mark.parametrize("how", ["shutdown", "dropped"])
def test_hung_create_does_not_block_task_removal(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The Engine waits indefinitely for a volume server that is down. The service must still be removable."""
    rig = AgentRig()

    async def hangs(self: SimEngine, name: str, config: Mapping[str, Any]) -> str:
        return await rig.loop.create_future()

    async def scenario() -> None:
        monkeypatch.setattr(SimEngine, "create", hangs)
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: "create" in rig.engine_calls)
        if how == "shutdown":
            await rig.leader.assign(make_task("t1", TaskState.SHUTDOWN))
            await rig.wait_for_state("t1", "shutdown", 60)
        await rig.leader.unassign("t1")
        await rig.wait_until(lambda: "t1" not in rig.agent._worker.tasks, 60)
        rig.add_container("t1", start=False)  # the server is back, and the create completes
        await rig.wait_until(lambda: not rig.dockerd.all_containers, 60)
        assert rig.engine_calls.count("create") == 1

    rig.run(scenario)


def test_task_completed_during_engine_upgrade_is_not_rerun() -> None:
    """Reporting SHUTDOWN would replace a task whose restart policy is on-failure."""
    rig = AgentRig()
    policy = {"ContainerSpec": {"Image": "web:1"}, "RestartPolicy": {"Condition": "on-failure"}}

    async def scenario() -> None:
        once = [msgspec.structs.replace(make_task(key), template=json.dumps(policy)) for key in ("t1", "t2")]
        await rig.leader.assign(*once)
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        await rig.wait_for_state("t2", "running")
        rig.dockerd.crash()
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 0, quiet=True)
        await asyncio.sleep(60)
        rig.dockerd.restart()
        await rig.wait_for_state("t1", "complete")
        assert "shutdown" not in rig.leader.history["t1"]
        rig.dockerd.crash()
        rig.dockerd.exit_container(rig.containers_of("t2")[0], 0, quiet=True)
        await rig.wait_for_state("t2", "shutdown", 300)  # the length of the outage is unknown

    rig.run(scenario)


def test_cleanup_ignores_docker_swarm_containers() -> None:
    """The node was removed from the cluster, rejoined a Docker swarm, and only then ran `leave`."""
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        rig.add_container("t1")
        theirs = rig.add_container("", name="web.1.abc", cluster="", **{TASK_LABEL: "abc"})
        await rig.loop.spawn(
            rig.process, remove_leftovers(rig.agent._ports.engine, rig.kernel.ports(rig.process))
        )
        assert [container.id for container in rig.dockerd.all_containers] == [theirs]
        assert CLUSTER_LABEL not in rig.dockerd.all_containers[0].labels

    rig.run(scenario)


@pytest.mark.parametrize("how", ["leaves", "is swept"])
def test_network_in_use_does_not_block_cleanup_of_others(how: str) -> None:
    """Leftover Engine networks would conflict with the next cluster's networks of the same names."""
    rig = AgentRig(with_libnetwork=True)

    async def scenario() -> None:
        await rig.boot()
        await rig.wait_until(lambda: rig.agent.connected)
        rig.add_container("", name="own", cluster="", start=False)
        (own,) = rig.dockerd.all_containers
        own.state = "running"
        own.connect("b", {})
        rig.dockerd.networks |= {"a": "1", "b": "2", "c": "3"}
        work = (
            rig.agent.wipe()
            if how == "leaves"
            else remove_leftovers(rig.agent._ports.engine, rig.kernel.ports(rig.process))
        )
        await rig.loop.spawn(rig.process, work)
        assert list(rig.dockerd.networks) == ["b"]

    rig.run(scenario)


def test_unremovable_container_does_not_block_others(monkeypatch: pytest.MonkeyPatch) -> None:
    rig, remove = AgentRig(), SimEngine.remove

    async def scenario() -> None:
        await rig.boot()
        await rig.loop.spawn(rig.process, rig.agent.stop())
        stuck, *_ = [rig.add_container(key, **{NODE_LABEL: "n1"}) for key in ("t1", "t2", "t3")]

        async def busy(self: SimEngine, container_id: str, **options: bool) -> None:
            if container_id == stuck:
                raise EngineError("device or resource busy")
            await remove(self, container_id, **options)

        monkeypatch.setattr(SimEngine, "remove", busy)
        await rig.loop.spawn(rig.process, force_remove_containers(rig.agent._ports.engine, "cluster1", "n1"))
        assert [container.id for container in rig.dockerd.all_containers] == [stuck]
        monkeypatch.undo()
        await rig.wait_until(lambda: not rig.dockerd.all_containers)

    rig.run(scenario)
