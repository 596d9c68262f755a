"""A job with a secret, on whole nodes in virtual time, while the leader fails."""

import json

import pytest

from swarmpy.model.commands import CreateFile, CreateService
from swarmpy.plan.orchestrator.progress import progress
from swarmpy.sim.fakes.containers import Behaviour
from tests.node.test_broken_log import Site

REFERENCE = {"SecretID": "key", "SecretName": "key", "File": {"Name": "key"}}
JOB = {
    "Name": "job",
    "Mode": {"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 8}},
    "TaskTemplate": {
        "ContainerSpec": {"Image": "job:1", "Secrets": [REFERENCE]},
        "Placement": {"Constraints": ["node.hostname==w1"]},
    },
}


@pytest.mark.parametrize("seed", range(3))
def test_each_task_runs_once_and_only_its_node_gets_the_secret(seed):
    site = Site(managers=3, workers=2, seed=seed)
    site.box("w1").dockerd.behaviours["job:1"] = Behaviour(runs_for=(1.0, 3.0))

    def payloads(name):
        return [one.data for one in site.node(name)._member._agent._worker.payloads.values()]

    async def scenario():
        secret = CreateFile(kind="secret", id="key", spec='{"Name":"key"}', data=b"hunter2")
        for command in (secret, CreateService(id="job", spec=json.dumps(JOB))):
            await site.on("m1", lambda one=command: site.control("m1").submit(one))
        await site.until(site.running)
        assert {name: payloads(name) for name in ("w1", "w2")} == {"w1": [b"hunter2"], "w2": []}
        leader = next(name for name in ("m1", "m2", "m3") if site.box(name).program_state["leads"]())
        store = site.node("m2" if leader == "m1" else "m1")._member._manager.store
        site.box(leader).kill()
        await site.until(lambda: progress(store.world, store.world.services["job"]).converged, 120)
        assert [one.life for one in site.box("w1").dockerd.listed] == [1] * 8
        await site.until(lambda: not payloads("w1") and not site.box("w1").program_state["mounts"].tasks)

    site.run(scenario)
