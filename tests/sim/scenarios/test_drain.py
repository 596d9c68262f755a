"""A drain keeps its pace when the leader fails half-way."""

import json

import pytest

from swarmpy.model.commands import CreateService, UpdateNode
from swarmpy.model.lifecycle import TaskState
from swarmpy.sim.fakes.containers import Behaviour
from tests.node.cluster_harness import ClusterHarness

MANAGERS = ("m1", "m2", "m3")


@pytest.mark.parametrize(("order", "fewest"), [("start-first", 4), ("stop-first", 3)])
def test_leader_failover_during_a_drain(order, fewest):
    context = ClusterHarness(managers=3, workers=2)
    for name in ("w1", "w2"):
        context.box(name).dockerd.behaviours["slow:1"] = Behaviour(listen_delay=(3.0, 3.0))
    spec = {
        "Name": "web",
        "Mode": {"Replicated": {"Replicas": 4}},
        "TaskTemplate": {
            "ContainerSpec": {"Image": "slow:1"},
            "Placement": {"Constraints": ["node.role==worker"]},
        },
        "UpdateConfig": {"Order": order, "Parallelism": 1},
        "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
    }

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).program_state["leads"]())
        survivor = next(name for name in MANAGERS if name != leader)
        control, store = context.control(survivor), context.node(survivor)._member._manager.store
        drained, counts = context.view("w1").node_id, []

        def serving():
            running = (TaskState.RUNNING, TaskState.RUNNING)
            nodes = [
                task.node_id for task in store.state.tasks if (task.desired, task.status.state) == running
            ]
            counts.append(len(nodes))
            return nodes

        def drain():
            text = json.dumps({"Role": "worker", "Availability": "drain"})
            return control.submit(
                UpdateNode(node=drained, version=store.state.nodes[drained].version, spec=text)
            )

        await context.on(survivor, lambda: control.submit(CreateService(id="web", spec=json.dumps(spec))))
        await context.until(lambda: len(serving()) == 4)
        assert serving().count(drained) == 2
        counts.clear()
        await context.on(survivor, drain)
        await context.until(lambda: len(store.state.tasks) == 5)
        context.box(leader).kill()
        await context.until(lambda: serving() == [context.view("w2").node_id] * 4, 120)
        await context.until(lambda: not context.running("w1"))
        assert min(counts) == fewest
        assert len(store.state.tasks) == 6, "each task was replaced once"

    context.run(scenario)
