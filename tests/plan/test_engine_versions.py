"""A mount's setting that an older Engine would drop is never sent to one."""

import pytest

from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model.commands import CreateService
from swarmpy.model.errors import FailedPrecondition
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.agent.tasks.container import ContainerError, create_body
from swarmpy.plan.template import NodeContext
from tests.plan.harness import PlanHarness, make_node, spec

OLD, NEW = "20.10.24+dfsg1", "26.1.5"
MOUNTS = {
    "subpath": {"Type": "volume", "Source": "site", "VolumeOptions": {"Subpath": "public"}},
    "recursive": {
        "Type": "bind",
        "Source": "/srv",
        "ReadOnly": True,
        "BindOptions": {"ReadOnlyForceRecursive": True},
    },
}


@pytest.fixture(params=MOUNTS)
def text(request):
    container = {"Image": "app:1", "Mounts": [MOUNTS[request.param] | {"Target": "/www"}]}
    return spec("web", 4, template={"ContainerSpec": container})


def cluster(*versions):
    return PlanHarness(*(make_node(f"w{n}", engine_version=version) for n, version in enumerate(versions)))


def test_it_is_refused_if_no_engine_has_it(text):
    stage = cluster(OLD, OLD)
    with pytest.raises(
        FailedPrecondition, match=r"at /www needs Docker Engine 2\d or later, which no node has"
    ):
        admit(stage.now, stage.state, CreateService(id="web", spec=text), {})


def test_tasks_run_only_on_the_engines_that_have_it(text):
    stage = cluster(OLD, NEW, OLD)
    key = stage.create(text)
    stage.run_agents()
    assert {task.node_id for task in stage.running(key)} == {"node-w1"}

    assigned = build_assignment(stage.running(key)[0], stage.state.services[key], stage.state)
    assert create_body(assigned, NodeContext("n", "w1", "linux", "x86_64", NEW), "cluster", {})[0][
        "HostConfig"
    ]["Mounts"]
    with pytest.raises(ContainerError, match="this node has 20"):
        create_body(assigned, NodeContext("n", "w1", "linux", "x86_64", OLD), "cluster", {})
