"""What an Engine makes or ends unheard, and what a cluster leaves on it."""

from __future__ import annotations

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
def test_a_container_whose_making_hangs_keeps_no_task(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A volume's server is gone: the Engine waits for it for ever, and the service could not be removed."""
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
        rig.add_container("t1", start=False)  # the server is back, and the Engine ends what it began
        await rig.wait_until(lambda: not rig.dockerd.all_containers, 60)
        assert rig.engine_calls.count("create") == 1

    rig.run(scenario)


def test_work_that_was_done_while_the_engine_was_upgraded_is_not_done_again() -> None:
    """Its end was called a shutdown, after which a task with the policy on-failure is replaced."""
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
        await rig.wait_for_state("t2", "shutdown", 300)  # nobody knows how long that Engine stays away

    rig.run(scenario)


def test_what_docker_swarm_runs_is_no_remains_of_ours() -> None:
    """A node that was removed from our cluster went back to Docker Swarm, and only then left."""
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        rig.add_container("t1")
        theirs = rig.add_container("", name="web.1.abc", cluster="", **{TASK_LABEL: "abc"})
        await rig.loop.spawn(rig.process, remove_leftovers(rig.agent._engine, rig.kernel.ports(rig.process)))
        assert [container.id for container in rig.dockerd.all_containers] == [theirs]
        assert CLUSTER_LABEL not in rig.dockerd.all_containers[0].labels

    rig.run(scenario)


@pytest.mark.parametrize("how", ["leaves", "is swept"])
def test_one_network_that_is_in_use_keeps_no_other_on_a_node_that_leaves(how: str) -> None:
    """They stayed at the Engine, in the way of the next cluster's networks of the same names."""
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
            else remove_leftovers(rig.agent._engine, rig.kernel.ports(rig.process))
        )
        await rig.loop.spawn(rig.process, work)
        assert list(rig.dockerd.networks) == ["b"]

    rig.run(scenario)


def test_one_container_that_cannot_be_removed_keeps_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    rig, remove = AgentRig(), SimEngine.remove

    async def scenario() -> None:
        await rig.boot()
        await rig.loop.spawn(rig.process, rig.agent.stop())
        stuck, *_ = [rig.add_container(key, **{NODE_LABEL: "n1"}) for key in ("t1", "t2", "t3")]

        async def busy(self: SimEngine, container_id: str) -> None:
            if container_id == stuck:
                raise EngineError("device or resource busy")
            await remove(self, container_id)

        monkeypatch.setattr(SimEngine, "remove", busy)
        await rig.loop.spawn(rig.process, force_remove_containers(rig.agent._engine, "cluster1", "n1"))
        assert [container.id for container in rig.dockerd.all_containers] == [stuck]
        monkeypatch.undo()
        await rig.wait_until(lambda: not rig.dockerd.all_containers)

    rig.run(scenario)
