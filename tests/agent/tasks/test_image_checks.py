"""What a node does about a health check that only the image declares."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.sim.fakes.containers import Behaviour
from tests.agent.rig import AgentRig, make_task


@pytest.mark.parametrize(
    ("duty", "healthy", "expected"),
    [
        ("ignore", False, [("running", "pending"), ("running", "failing")]),
        ("ignore", True, [("running", "pending"), ("running", "passed")]),
        ("report", False, [("starting", "pending"), ("failed", "pending")]),
        ("", False, [("starting", ""), ("failed", "")]),
    ],
)
def test_before_and_after_the_engines_verdict(duty, healthy, expected):
    rig = AgentRig()
    rig.dockerd.behaviours["app:1"] = Behaviour(has_healthcheck=True, healthy=healthy, first_check=(30, 30))

    async def scenario():
        await rig.leader.assign(make_task("t1", image="app:1", image_check=duty))
        await rig.boot()
        seen = []
        for seconds in (10, 60):
            await asyncio.sleep(seconds)
            seen.append((rig.leader.state("t1"), rig.leader.statuses["t1"].image_check))
        return seen

    assert rig.run(scenario) == expected


def test_a_check_that_begins_to_count_makes_the_task_unhealthy():
    rig = AgentRig()
    task = make_task("t1", image="sick", image_check="ignore", keeps_unhealthy=True)

    async def scenario():
        await rig.leader.assign(task)
        await rig.boot()
        await asyncio.sleep(10)
        before = rig.leader.statuses["t1"]
        await rig.leader.assign(replace(task, image_check=""))
        await asyncio.sleep(1)
        return [(one.unhealthy, bool(one.err)) for one in (before, rig.leader.statuses["t1"])]

    assert rig.run(scenario) == [(False, False), (True, True)]
