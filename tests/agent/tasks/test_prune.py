"""Tasks whose image, network or container disappears from the Engine before they start."""

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.reconcile import MAX_REPAIRS
from swarmpy.ports import EngineError
from tests.agent.rig import AgentRig, make_task


@pytest.mark.parametrize("pruned_at", ["delay", "start"])
def test_pruned_task_is_prepared_again(pruned_at: str) -> None:
    rig = AgentRig()

    def prune() -> None:
        rig.dockerd.delete(rig.containers_of("t1")[0].id)
        rig.dockerd.images.clear()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", TaskState.READY))
        await rig.boot()
        await rig.wait_for_state("t1", "ready")
        if pruned_at == "delay":
            prune()
        else:
            rig.before_call = lambda name: (
                prune() if name == "start" and rig.engine_calls.count(name) == 1 else None
            )
        await rig.leader.assign(make_task("t1"))
        await rig.wait_for_state("t1", "running")
        assert (len(rig.pulls), len(rig.containers_of("t1"))) == (2, 1)

    rig.run(scenario)


@pytest.mark.parametrize(("times", "state"), [(MAX_REPAIRS, "running"), (MAX_REPAIRS + 1, "failed")])
def test_repairs_are_limited(times: int, state: str) -> None:
    rig = AgentRig()

    def before(name: str) -> Exception | None:
        fails = name == "start" and rig.engine_calls.count(name) <= times
        return EngineError("network back not found", missing=True) if fails else None

    async def scenario() -> None:
        rig.before_call = before
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        status = await rig.wait_for_state("t1", state)
        assert status.err == ("network back not found" if state == "failed" else "")

    rig.run(scenario)
