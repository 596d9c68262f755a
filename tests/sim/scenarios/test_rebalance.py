"""A rebalance finishes, with every replica serving throughout, when the leader fails half-way."""

import json

import pytest

from swarmpy.model.commands import CreateService, UpdateNode
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.rebalance import planner
from swarmpy.sim.fakes.containers import Behaviour
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sweep

MANAGERS = ("m1", "m2", "m3")
SPEC = {
    "Name": "web",
    "Mode": {"Replicated": {"Replicas": 6}},
    "TaskTemplate": {
        "ContainerSpec": {"Image": "slow:1"},
        "Placement": {"Constraints": ["node.role==worker"]},
    },
    "EndpointSpec": {"Ports": [{"TargetPort": 80}]},
}


@pytest.mark.parametrize("seed", sweep(range(2)))
def test_leader_failover_during_a_rebalance(seed):
    context = ClusterHarness(managers=3, workers=2, seed=seed)
    for name in ("w1", "w2"):
        context.box(name).dockerd.behaviours["slow:1"] = Behaviour(listen_delay=(3.0, 3.0))

    async def scenario():
        leader = next(name for name in MANAGERS if context.box(name).is_leader())
        via = next(name for name in MANAGERS if name != leader)
        control, store = context.control(via), context.node(via)._member._manager.store
        spare, counts, seen = context.view("w2").node_id, [], set()

        def serving():
            running = (TaskState.RUNNING, TaskState.RUNNING)
            counts.append(sum((task.desired, task.status.state) == running for task in store.state.tasks))
            seen.update(task.id for task in store.state.tasks)
            return counts[-1]

        async def submit(command):
            await context.on(via, lambda: control.submit(command))
            await context.on(via, control.read_state)

        def set_spare(availability):
            text = json.dumps({"Role": "worker", "Availability": availability})
            return submit(UpdateNode(node=spare, version=store.state.nodes[spare].version, spec=text))

        await set_spare("pause")
        await submit(CreateService(id="web", spec=json.dumps(SPEC)))
        await context.until(lambda: serving() == 6)
        await set_spare("active")
        counts.clear()
        await submit(planner.as_command(planner.plan_all(store.state)))
        await context.until(lambda: serving() and len(seen) == 8)
        context.box(leader).kill()
        await context.until(lambda: serving() and store.state.services["web"].rebalance.completed_at, 120)
        assert store.state.services["web"].rebalance.state == "completed"
        assert [len(context.running(name)) for name in ("w1", "w2")] == [3, 3]
        assert set(counts) == {6}
        assert len(seen) == 9, "three tasks were replaced, each once"

    context.run(scenario)
