"""On three nodes, a stack's first deployment finds what a run has written before it."""

import pytest
from msgspec.structs import replace

from swarmpy.features.oneoff.plan import cleanup
from swarmpy.features.stacks.plan import temporary
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.model import commands as c
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.bind_sources import Source
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, service

ID = "o" * 25
DATA = {"Type": "volume", "Source": "s_data", "Target": "/data"}
FOLDER = {"Type": "bind", "Source": "/srv/app/files", "Target": "/files"}
JOB = {"Mode": {"ReplicatedJob": {}}}


def run(h, name, services):
    """Take the service through `swarmpy run`, and return the hostname of its node."""
    for step in h.steps(temporary.narrowed(h.state, Stack("s", services=services), name, (), "node-w1")):
        h.submit(step.command)
    service_id = h.state.service_named(name).id
    h.submit(c.CreateOneOff(id=ID, service=service_id))
    for _ in range(3):
        h.run_agents()
        h.submit(c.AdvanceOneOff(id=ID, service=service_id, step="start"))
    h.run_agents()
    task = h.state.tasks[ID]
    h.report(task, TaskState.COMPLETE)
    h.submit(c.AdvanceOneOff(id=ID, service=service_id, step="remove"))
    for command in cleanup.due(h.now, h.state, 0):
        h.submit(command)
    h.settle()
    assert not list(h.state.services)
    return h.state.nodes[task.node_id].hostname


@pytest.mark.parametrize(
    ("app", "setup"),
    [
        (service("s_app", mounts=[DATA]), None),
        (service("s_app", 2, mounts=[DATA], labels={ROUTES_LABEL: "a.test,port=80"}), None),
        (service("s_app", mounts=[DATA]), service("s_setup", mounts=[DATA], container={"Image": "setup:1"})),
        (service("s_app", mounts=[DATA | {"ReadOnly": True}]), service("s_setup", mounts=[DATA], **JOB)),
        (
            service("s_app", mounts=[DATA], constraints=["node.hostname==w2"]),
            service("s_setup", mounts=[DATA]),
        ),
        (service("s_app", mounts=[DATA, FOLDER]), service("s_setup", mounts=[DATA])),
    ],
    ids=["its own", "replicas", "another's", "a reader", "a constraint", "a folder"],
)
def test_the_service_starts_where_the_run_has_written(app, setup):
    h = StackHarness()
    h.sources = {"w1": {FOLDER["Source"]: Source(kind="directory")}}
    h.put(Put(replace(h.state.cluster, volume_affinity="auto")))
    hostname = run(h, "s_setup" if setup else "s_app", (app, setup) if setup else (app,))
    h.deploy(service("s_busy", 3, constraints=[f"node.hostname=={hostname}"]))
    h.deploy(app)
    assert set(h.nodes_of("s_app")) == {hostname}
