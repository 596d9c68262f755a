"""Which exits an agent reports as those of a task that has done its work."""

import asyncio

import pytest

from swarmpy.sim.fakes.containers import Behaviour
from tests.agent.rig import AgentRig, make_task


def outcome(seconds, listens=None, disturb=None):
    rig = AgentRig()
    rig.dockerd.behaviours["seed:1"] = Behaviour(runs_for=(seconds, seconds), listen_delay=listens)

    async def scenario():
        await rig.leader.assign(make_task("t1", image="seed:1", may_complete=True))
        await rig.boot()
        if disturb:
            await rig.wait_for_state("t1", "running")
            await asyncio.sleep(2)
            await disturb(rig)
        await rig.wait_for_state("t1", "complete", 100)

    rig.run(scenario)
    status = rig.leader.statuses["t1"]
    return status.was_brief, status.stays_up


@pytest.mark.parametrize("seconds", [0.001, 58])
def test_an_early_exit_without_a_listener_is_brief(seconds):
    assert outcome(seconds) == (True, False)


@pytest.mark.parametrize(("seconds", "listens"), [(62, None), (10, (9, 9))])
def test_a_task_that_listens_or_lasts_stays_up(seconds, listens):
    assert outcome(seconds, listens) == (False, True)


async def signal(rig):
    rig.dockerd.emit_event("kill", rig.containers_of("t1")[0])


async def restart_agent(rig):
    rig.crash()
    await rig.boot()


@pytest.mark.parametrize("disturb", [signal, restart_agent])
def test_an_exit_that_may_not_be_its_own_proves_nothing(disturb):
    assert outcome(20, disturb=disturb) == (False, False)
