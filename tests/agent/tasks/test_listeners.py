"""A task behind a route reports its listeners when asked, and its replacement waits for as many."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.plan.agent.tasks.readiness import LABEL
from swarmpy.sim.fakes.containers import Behaviour
from tests.agent.rig import AgentRig, make_task


def rig_with(*delays):
    rig = AgentRig()
    rig.dockerd.behaviours["app:1"] = Behaviour(listen_delay=None, port_delays=dict(enumerate(delays)))
    return rig


@pytest.mark.parametrize(
    ("expected", "delays", "wait", "seconds"),
    [
        (2, (1, 4), "", 4),
        (1, (20,), "", 20),
        (2, (1,), "", 11),
        (None, (), "", 10),
        (1, (), "5s", 5),
        (1, (), "0s", 0),
    ],
    ids=["all", "slow", "fewer", "unknown", "never", "off"],
)
def test_a_replacement_waits_for_its_predecessors_listeners(expected, delays, wait, seconds):
    rig = rig_with(*delays)
    task = make_task("t1", image="app:1", service_labels={LABEL: wait})

    async def scenario():
        await rig.leader.assign(replace(task, expected_listeners=expected))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        assert seconds <= rig.loop.time() - rig.containers_of("t1")[0].start_time < seconds + 0.6

    rig.run(scenario)


def test_a_task_that_never_listens_does_not_replace_one_that_serves():
    rig = rig_with()
    task = make_task("t1", image="app:1", service_labels={LABEL: "5s"})

    async def scenario():
        await rig.leader.assign(replace(task, expected_listeners=1, must_listen=True))
        await rig.boot()
        await rig.wait_for_state("t1", "failed")
        assert "running" not in rig.leader.history["t1"]
        assert LABEL in rig.leader.statuses["t1"].err

    rig.run(scenario)


def test_listeners_are_counted_afresh_each_time_that_the_leader_asks():
    rig = rig_with(0, 12)

    async def scenario():
        await rig.boot()
        for asks, count in ((False, None), (True, 1), (False, None), (True, 2)):
            await rig.leader.assign(replace(make_task("t1", image="app:1"), counts_listeners=asks))
            await asyncio.sleep(5)
            assert rig.leader.statuses["t1"].listeners == count

    rig.run(scenario)
