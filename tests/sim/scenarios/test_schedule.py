"""A scheduled job in a simulated cluster whose leader fails at the scheduled time."""

import asyncio
import json
from datetime import UTC, datetime

import pytest

from swarmpy.model.commands import CreateService
from swarmpy.model.labels import cron
from swarmpy.model.specs import SECOND
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sample

MANAGERS = ("m1", "m2", "m3")


@pytest.mark.parametrize("delay", sample([-0.5, 0, 0.005, 0.02, 0.5], 0.005))
def test_each_time_runs_once_across_a_failover(delay):
    context = ClusterHarness(managers=3, workers=2, seed=0)
    spec = json.loads(
        service_spec("job", replicas=1, image="job:1", mark="1", constraints=("node.role==worker",))
    )
    spec["Labels"][cron.LABEL] = "* * * * *"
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


@pytest.mark.parametrize("hours", [5, -5, -72])
@pytest.mark.parametrize("created", ["before", "after"])
def test_schedule_follows_a_step_of_the_leaders_clock(hours, created):
    """As when a virtual machine is resumed, or NTP corrects a clock. No election follows."""
    context = ClusterHarness(managers=1, workers=0, seed=0)
    clock = context.box("m1").clock

    async def scenario():
        clock.jump(80 * 3600 * SECOND)  # keep the certificates valid after a step back
        context.box("m1").kill()
        context.box("m1").start()
        await asyncio.sleep(20)
        planned = (clock.now() // (60 * SECOND) + hours * 60 + 2) * 60 * SECOND
        spec = json.loads(service_spec("job", replicas=1, image="job:1", mark="1"))
        spec["Labels"][cron.LABEL] = f"{datetime.fromtimestamp(planned // SECOND, UTC):%M %H} * * *"
        spec["Mode"] = {"ReplicatedJob": {}}
        spec.pop("UpdateConfig", None)
        create = CreateService(id="job", spec=json.dumps(spec))
        if created == "after":
            clock.jump(hours * 3600 * SECOND)
        await context.on("m1", lambda: context.control("m1").submit(create))
        if created == "before":
            clock.jump(hours * 3600 * SECOND)
        await asyncio.sleep(150)
        runs = (await context.on("m1", context.control("m1").read_state)).services["job"].runs
        if (hours, created) == (-5, "before"):  # that time had passed, and does not count twice
            assert (runs.history, runs.due) == ((), planned + 24 * 3600 * SECOND)
            return
        [run] = runs.history
        assert (run.scheduled_at, run.state) == (planned, "succeeded")
        assert 0 <= run.started_at - planned < SECOND
        assert run.started_at < runs.last_success < clock.now()

    context.run(scenario)
