"""A job with a secret, in a simulated cluster whose leader fails."""

import json

import pytest

from swarmpy.model.commands import CreateFile, CreateService
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.sim.fakes.containers import Behaviour
from tests.node.cluster_harness import ClusterHarness
from tests.sim.selection import sweep

REFERENCE = {"SecretID": "key", "SecretName": "key", "File": {"Name": "key"}}
JOB = {
    "Name": "job",
    "Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 8}},
    "TaskTemplate": {
        "ContainerSpec": {"Image": "job:1", "Secrets": [REFERENCE]},
        "Placement": {"Constraints": ["node.hostname==w1"]},
    },
}


@pytest.mark.parametrize("seed", sweep(range(3)))
def test_each_task_runs_once_and_only_its_node_gets_the_secret(seed):
    context = ClusterHarness(managers=3, workers=2, seed=seed)
    context.box("w1").dockerd.behaviours["job:1"] = Behaviour(runs_for=(1.0, 3.0))

    def payloads(name):
        return [payload.data for payload in context.node(name)._member._agent._worker.payloads.values()]

    async def scenario():
        secret = CreateFile(kind="secret", id="key", spec='{"Name":"key"}', data=b"hunter2")
        for command in (secret, CreateService(id="job", spec=json.dumps(JOB))):
            await context.on("m1", lambda item=command: context.control("m1").submit(item))
        await context.until(context.running)
        assert {name: payloads(name) for name in ("w1", "w2")} == {"w1": [b"hunter2"], "w2": []}
        leader = next(name for name in ("m1", "m2", "m3") if context.box(name).program_state["leads"]())
        store = context.node("m2" if leader == "m1" else "m1")._member._manager.store
        context.box(leader).kill()
        await context.until(lambda: compute_progress(store.state, store.state.services["job"]).converged, 120)
        assert [container.incarnation for container in context.box("w1").dockerd.all_containers] == [1] * 8
        await context.until(
            lambda: not payloads("w1") and not context.box("w1").program_state["mounts"].tasks
        )

    context.run(scenario)
