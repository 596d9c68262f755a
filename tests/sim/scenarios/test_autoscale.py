"""Autoscaling in a simulated cluster whose leader fails."""

import asyncio
import json
import logging

import pytest

from swarmpy.model.commands import CreateService
from swarmpy.model.labels import autoscale
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness

MANAGERS = ("m1", "m2", "m3")
WINDOW = 60


@pytest.mark.parametrize("seed", [0, 1])
@pytest.mark.full
def test_new_leader_keeps_the_count_and_waits_a_whole_window(seed, caplog):
    context = ClusterHarness(managers=3, workers=2, seed=seed)
    caplog.set_level(logging.INFO, "swarmpy.audit")
    caplog.set_level(logging.INFO, "swarmpy.manager.autoscale")
    spec = json.loads(
        service_spec("web", replicas=1, image="web:1", mark="1", constraints=("node.role==worker",))
    )
    spec["Labels"][autoscale.LABEL] = f"min=2,max=10,cpu=50,window={WINDOW}s"

    def containers():
        found = (item for name in ("w1", "w2") for item in context.box(name).dockerd.all_containers)
        return [item for item in found if item.state == "running"]

    async def load(cores, seconds):
        """Spread the load over the running containers, and return their number at the end."""
        for _ in range(seconds):
            for container in (running := containers()):
                container.set_load(context.stage.loop.time(), cores / len(running))
            await asyncio.sleep(1)
        return len(containers())

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).is_leader())
        via = "m2" if leader == "m1" else "m1"
        await context.on(
            via, lambda: context.control(via).submit(CreateService(id="web", spec=json.dumps(spec)))
        )
        assert await load(2.4, 60) == 5
        assert await load(0.1, WINDOW - 15) == 5
        context.box(leader).kill()
        assert await load(0.1, WINDOW) == 5
        assert await load(0.1, 30) == 2
        context.box("w2").dockerd.hang()
        assert await load(2.4, 40) == 2
        context.box("w2").dockerd.unhang()
        assert await load(2.4, 50) == 5
        state = await context.on(via, context.control(via).read_state)
        decisions = state.services["web"].autoscale.decisions
        assert [(item.old, item.new) for item in decisions] == [(2, 5), (5, 2), (2, 5)]

    context.run(scenario)
    steps = [line for line in caplog.messages if line.startswith("service ") and "autoscale" in line]
    assert [line.partition(":")[0] for line in steps] == ["service updated"] * 3
    assert caplog.text.count("autoscaling paused: service=web reason=metrics are missing from node") == 1
