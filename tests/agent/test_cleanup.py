"""What an Engine makes or ends unheard, and what a cluster leaves on it."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Mapping
from typing import Any

import msgspec
import pytest

from swarmpy.agent.cleanup import ended, swept
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import EngineError
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import Rig, task


@pytest.mark.parametrize("how", ["shutdown", "dropped"])
def test_a_container_whose_making_hangs_keeps_no_task(how: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """A volume's server is gone: the Engine waits for it for ever, and the service could not be removed."""
    rig = Rig()

    async def hangs(self: SimEngine, name: str, config: Mapping[str, Any]) -> str:
        return await rig.loop.create_future()

    async def scenario() -> None:
        monkeypatch.setattr(SimEngine, "create", hangs)
        await rig.leader.assign(task("t1"))
        await rig.boot()
        await rig.until(lambda: "create" in rig.asked)
        if how == "shutdown":
            await rig.leader.assign(task("t1", TaskState.SHUTDOWN))
            await rig.reaches("t1", "shutdown", 60)
        await rig.leader.drop("t1")
        await rig.until(lambda: "t1" not in rig.agent._worker.tasks, 60)
        rig.plant("t1", start=False)  # the server is back, and the Engine ends what it began
        await rig.until(lambda: not rig.dockerd.listed, 60)
        assert rig.asked.count("create") == 1

    rig.run(scenario)


def test_work_that_was_done_while_the_engine_was_upgraded_is_not_done_again() -> None:
    """Its end was called a shutdown, after which a task with the policy on-failure is replaced."""
    rig = Rig()
    policy = {"ContainerSpec": {"Image": "web:1"}, "RestartPolicy": {"Condition": "on-failure"}}

    async def scenario() -> None:
        once = [msgspec.structs.replace(task(key), template=json.dumps(policy)) for key in ("t1", "t2")]
        await rig.leader.assign(*once)
        await rig.boot()
        await rig.reaches("t1", "running")
        await rig.reaches("t2", "running")
        rig.dockerd.die()
        rig.dockerd.finish(rig.of("t1")[0], 0, quiet=True)
        await asyncio.sleep(60)
        rig.dockerd.revive()
        await rig.reaches("t1", "complete")
        assert "shutdown" not in rig.leader.history["t1"]
        rig.dockerd.die()
        rig.dockerd.finish(rig.of("t2")[0], 0, quiet=True)
        await rig.reaches("t2", "shutdown", 300)  # nobody knows how long that Engine stays away

    rig.run(scenario)


def test_what_docker_swarm_runs_is_no_remains_of_ours() -> None:
    """A node that was removed from our cluster went back to Docker Swarm, and only then left."""
    rig = Rig()

    async def scenario() -> None:
        await rig.boot()
        rig.plant("t1")
        theirs = rig.plant("", name="web.1.abc", cluster="", **{TASK_LABEL: "abc"})
        await rig.loop.spawn(rig.process, swept(rig.agent._engine, rig.kernel.ports(rig.process)))
        assert [one.id for one in rig.dockerd.listed] == [theirs]
        assert CLUSTER_LABEL not in rig.dockerd.listed[0].labels

    rig.run(scenario)


@pytest.mark.parametrize("how", ["leaves", "is swept"])
def test_one_network_that_is_in_use_keeps_no_other_on_a_node_that_leaves(how: str) -> None:
    """They stayed at the Engine, in the way of the next cluster's networks of the same names."""
    rig = Rig(woven=True)

    async def scenario() -> None:
        await rig.boot()
        await rig.until(lambda: rig.agent.connected)
        rig.plant("", name="own", cluster="", start=False)
        (own,) = rig.dockerd.listed
        own.state = "running"
        own.connect("b", {})
        rig.dockerd.networks |= {"a": "1", "b": "2", "c": "3"}
        work = (
            rig.agent.wipe() if how == "leaves" else swept(rig.agent._engine, rig.kernel.ports(rig.process))
        )
        await rig.loop.spawn(rig.process, work)
        assert list(rig.dockerd.networks) == ["b"]

    rig.run(scenario)


def test_one_container_that_cannot_be_removed_keeps_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    rig, remove = Rig(), SimEngine.remove

    async def scenario() -> None:
        await rig.boot()
        await rig.loop.spawn(rig.process, rig.agent.stop())
        stuck, *_ = [rig.plant(key, **{NODE_LABEL: "n1"}) for key in ("t1", "t2", "t3")]

        async def busy(self: SimEngine, container_id: str) -> None:
            if container_id == stuck:
                raise EngineError("device or resource busy")
            await remove(self, container_id)

        monkeypatch.setattr(SimEngine, "remove", busy)
        await rig.loop.spawn(rig.process, ended(rig.agent._engine, "cluster1", "n1"))
        assert [one.id for one in rig.dockerd.listed] == [stuck]
        monkeypatch.undo()
        await rig.until(lambda: not rig.dockerd.listed)

    rig.run(scenario)
