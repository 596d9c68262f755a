"""Swarm mode works with an empty list of features."""

import json

import pytest

from swarmpy.model.commands import CreateService, RemoveReceiver
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.lifecycle import TaskState
from swarmpy.sim.fakes.dependencies import SimDependencies
from tests.node.cluster_harness import ClusterHarness

MANAGERS = ("m1", "m2", "m3")
SPEC = {
    "Name": "web",
    "Mode": {"Replicated": {"Replicas": 4}},
    "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}},
    "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
}


def test_a_service_runs_and_survives_the_leader(monkeypatch):
    monkeypatch.setattr(SimDependencies, "_make_features", lambda _self: [])
    context = ClusterHarness(managers=3, workers=1)

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).program_state["leads"]())
        survivor = next(name for name in MANAGERS if name != leader)
        control = context.control(survivor)
        store = context.node(survivor)._member._manager.store
        lost = context.view(leader).node_id

        def serving():
            running = (TaskState.RUNNING, TaskState.RUNNING)
            return [one.node_id for one in store.state.tasks if (one.desired, one.status.state) == running]

        async def use_a_feature():
            with pytest.raises(InvalidArgument, match="is not supported"):
                await control.submit(RemoveReceiver(id="ops"))

        await context.on(survivor, lambda: control.submit(CreateService(id="web", spec=json.dumps(SPEC))))
        await context.until(lambda: len(set(serving())) == 4)
        context.box(leader).kill()
        await context.until(lambda: len(serving()) == 4 and lost not in serving(), 120)
        assert sum(len(context.running(name)) for name in (*MANAGERS, "w1") if name != leader) == 4
        await context.on(survivor, use_a_feature)

    context.run(scenario)
