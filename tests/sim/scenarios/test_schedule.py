"""A scheduled job in a simulated cluster whose leader fails at the scheduled time."""

import asyncio
import json

import pytest

from swarmpy.model import schedule
from swarmpy.model.commands import CreateService
from swarmpy.model.specs import SECOND
from swarmpy.sim.workloads.clients import service_spec
from tests.node.test_broken_log import ClusterHarness

MANAGERS = ("m1", "m2", "m3")


@pytest.mark.parametrize("delay", [-0.5, 0, 0.005, 0.02, 0.5])
def test_each_time_runs_once_across_a_failover(delay):
    context = ClusterHarness(managers=3, workers=2, seed=0)
    spec = json.loads(
        service_spec("job", replicas=1, image="job:1", mark="1", constraints=("node.role==worker",))
    )
    spec["Labels"][schedule.LABEL] = "* * * * *"
    spec["Mode"] = {"ReplicatedJob": {}}
    spec.pop("UpdateConfig", None)

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).is_leader())
        via = "m2" if leader == "m1" else "m1"
        create = CreateService(id="job", spec=json.dumps(spec))
        await context.on(via, lambda: context.control(via).submit(create))
        job = (await context.on(via, context.control(via).read_state)).services["job"]
        first = job.runs.due
        await asyncio.sleep((first - job.created_at) / SECOND + 60 + delay)
        context.box(leader).kill()
        await asyncio.sleep(90)
        state = await context.on(via, context.control(via).read_state)
        found = [(run.scheduled_at, run.state) for run in state.services["job"].runs.history]
        assert found == [(first + minute * 60 * SECOND, "succeeded") for minute in range(3)]
        assert sum(len(context.box(name).dockerd.all_containers) for name in ("w1", "w2")) == 3

    context.run(scenario)
