"""Feature gating in a cluster of mixed versions."""

import pytest

from swarmpy.model import codec
from swarmpy.model.commands import CreateFile, CreateNetwork, CreateService, JoinNode, UpdateNode
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import NodeDescription, Resource
from swarmpy.plan import levels
from swarmpy.plan.admission.admit import admit
from tests.plan.harness import PlanHarness, make_node, spec, submit

SECRET = CreateFile(kind="secret", id="s", spec='{"Name":"s"}', data=b"x")
SOCKET = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/s"}
READ_ONLY = {"Image": "x", "Mounts": [SOCKET], "Labels": {"io.swarmpy.docker-socket": "read-only"}}
USES = {
    "job": {"Mode": {"ReplicatedJob": {}}},
    "socket": {"template": {"ContainerSpec": READ_ONLY}},
    "secret": {"template": {"ContainerSpec": {"Image": "x", "Secrets": [{"SecretID": "s", "SecretName": "s", "File": {"Name": "s"}}]}}},
    "template": {"template": {"ContainerSpec": {"Image": "x", "Env": ["A={{slice .Task.ID 0 2}}"]}}},
    "network": {"template": {"Networks": [{"Target": "lan"}]}},
}  # fmt: skip
LAN = CreateNetwork(id="lan", spec='{"Name":"lan","Driver":"macvlan","Scope":"swarm"}')


@pytest.mark.parametrize(
    "command",
    [
        SECRET,
        LAN,
        *(CreateService(id="x", spec=spec("x", **USES[item])) for item in ("job", "socket", "template")),
    ],
)
def test_feature_is_rejected_until_every_manager_has_it(command):
    managers = [
        make_node(name, role=Role.MANAGER, feature_level=int(name == "m1")) for name in ("m1", "m2", "m3")
    ]
    stage = PlanHarness(*managers, make_node("w1"))
    with pytest.raises(FailedPrecondition, match=r"need swarmpy 0\.2\.0 .* upgrade or demote m2, m3$"):
        submit(stage, command)
    for name in ("m2", "m3"):
        stage.set_node(name, about={"feature_level": 1})
    submit(stage, command)
    assert stage.state.cluster.feature_level == 1


def test_first_release_features_write_compatible_state():
    stage = PlanHarness(make_node("m1", role=Role.MANAGER))
    submit(stage, CreateService(id="x", spec=spec("x")))
    written = codec.encode([stage.state.cluster, *stage.state.services, *stage.state.tasks])
    assert [word for word in (b"feature_level", b"last_execution", b"job") if word in written] == []


@pytest.mark.parametrize("use", USES)
def test_tasks_wait_for_a_node_that_has_the_feature(use):
    stage = PlanHarness(make_node("w1"))
    for command in (SECRET, LAN, CreateService(id="x", spec=spec("x", **USES[use]))):
        submit(stage, command)
    assert [task.status.err for task in stage.tasks()] == ["no suitable node (swarmpy too old on 1 node)"]
    stage.set_node("w1", about={"feature_level": 1})
    assert stage.tasks_per_node("x") == {"w1": 1}


def test_an_old_node_cannot_become_a_manager_once_a_feature_was_used():
    stage = PlanHarness(make_node("w1"))
    submit(stage, SECRET)
    promote = UpdateNode(
        node="node-w1", version=stage.state.nodes["node-w1"].version, spec='{"Role":"manager"}'
    )
    join = {"id": "n", "role": Role.MANAGER, "address": "192.0.2.9", "certificate": ""}
    for command in (promote, JoinNode(**join)):
        with pytest.raises(FailedPrecondition, match="upgrade the node first"):
            admit(stage.now, stage.state, command, {})
    submit(stage, JoinNode(**join, feature_level=1))
    assert "n" in stage.state.nodes


def test_manager_is_stalled_if_reported_or_too_old():
    old, new = NodeDescription(swarmpy_version="0.1.0"), NodeDescription(swarmpy_version="0.2.0")
    assert [bool(levels.stall_reason(*item)) for item in ((0, old), (1, old), (1, new))] == [
        False,
        True,
        False,
    ]
    assert levels.stall_reason(1, NodeDescription(feature_level=1, stalled="cannot read")) == "cannot read"


def test_named_reservation_gets_that_resource():
    stage = PlanHarness(make_node("a", generic=(Resource("gpu", names=("x", "y")),)))
    named = {
        "Resources": {
            "Reservations": {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "y"}}]}
        }
    }
    submit(stage, CreateService(id="x", spec=spec("x", 2, template=named)))
    assert [task.generic for task in stage.tasks("x")] == [(Resource("gpu", names=("y",)),), ()]
