"""A volume hold, in a simulated cluster whose leader fails."""

import asyncio
import json

import pytest

from swarmpy.model.commands import CreateService, HoldVolume, ReleaseVolume
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes.mounts import is_quiesced
from tests.node.cluster_harness import ClusterHarness
from tests.sim.scenarios.database import DB

MANAGERS = ("m1", "m2", "m3")


@pytest.mark.parametrize("commit", [True, False])
def test_hold_survives_a_failover_and_ends_with_a_move_or_by_itself(commit):
    context = ClusterHarness(managers=3, workers=2, seed=int(commit))

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).program_state["leads"]())
        via = "m2" if leader == "m1" else "m1"
        store = context.node(via)._member._manager.store

        def running_on():
            return [task.node_id for task in store.state.tasks if task.status.state == TaskState.RUNNING]

        async def submit(command):
            await context.on(via, lambda: context.control(via).submit(command))

        await submit(CreateService(id="db", spec=json.dumps(DB)))
        await context.until(running_on)
        [source] = running_on()
        [target] = [node.id for node in store.state.nodes if not node.manager_address and node.id != source]
        await submit(HoldVolume(name="data", node_id=source, holder="h", ttl=60 * SECOND))
        context.box(leader).kill()
        await context.until(lambda: is_quiesced(store.state, "data", source), 30)
        await asyncio.sleep(20)
        assert [task.node_id for task in store.state.tasks if task.desired <= TaskState.RUNNING] == [""]
        if commit:
            context.box(store.state.nodes[target].hostname).volumes.content["data"] = b""
            await submit(ReleaseVolume(names=("data",), node_id=source, holder="h", moved_to=target))
        await context.until(running_on, 90)
        assert running_on() == [target if commit else source]
        assert [task.after_hold for task in store.state.tasks if task.desired <= TaskState.RUNNING] == [True]
        assert store.state.held_volumes() == []

    context.run(scenario)
