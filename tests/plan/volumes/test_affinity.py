"""A slot stays with its node-local volumes, and says so when it cannot."""

import json

import pytest

from swarmpy.api.resources.events import diff_events
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.diagnostics.explain import explain
from tests.plan.harness import GIB, spec
from tests.plan.volumes.harness import VolumeHarness, mount, stateful

HOST_PORT = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}}
LARGE = {"template": {"Resources": {"Reservations": {"MemoryBytes": 5 * GIB}}}}
ONE_PER_NODE = {"template": {"Placement": {"MaxReplicas": 1}}}


@pytest.fixture
def cluster():
    return VolumeHarness()


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
@pytest.mark.parametrize("needs", [{}, HOST_PORT, LARGE, ONE_PER_NODE])
def test_update_stays_even_if_the_old_task_is_in_the_way(cluster, order, needs):
    home = cluster.start_crowded(stateful(**needs))
    warnings = cluster.deploy(stateful(image="app:2", UpdateConfig={"Order": order}, **needs))
    assert cluster.where() == [home]
    assert [task.view.container.image for task in cluster.slots()] == ["app:2"]
    assert any("use volume data at the same time" in text for text in warnings) == (order == "start-first")


def test_restart_scaling_and_recreation_stay(cluster):
    home = cluster.start_crowded(stateful())
    cluster.report(cluster.slots()[0], TaskState.FAILED)
    cluster.settle()
    assert cluster.where() == [home]
    cluster.deploy(stateful(replicas=0))
    cluster.deploy(stateful())
    assert cluster.where() == [home]
    cluster.remove(cluster.state.service_named("db").id)
    cluster.submit(c.CreateService(id="again", spec=stateful()))
    assert "previous task is still stopping" in cluster.slots()[0].status.err
    cluster.settle()
    assert cluster.where() == [home]


@pytest.mark.parametrize(
    ("volume", "affinity", "stays"),
    [
        (mount(type="none", o="bind", device="/srv/db"), "", True),
        (mount(type="ext4", device="/dev/sdb1"), "", True),
        (mount("data-{{.Node.Hostname}}"), "", True),
        (mount(), "none", False),
        (mount(""), "", False),
        (mount("data-{{.Task.ID}}"), "", False),
        (mount(type="nfs", o="addr=192.0.2.9", device=":/db"), "", False),
        (mount(type="cifs", device="//nas/db"), "", False),
        (mount(type="tmpfs", device="tmpfs"), "", False),
        (mount(driver="ebs"), "", False),
    ],
)
def test_only_node_local_data_pins(cluster, volume, affinity, stays):
    home = cluster.start_crowded(stateful(mounts=[volume], affinity=affinity))
    cluster.deploy(stateful(mounts=[volume], affinity=affinity, image="app:2"))
    assert (cluster.where() == [home]) == stays


@pytest.mark.parametrize("name", ["data", "data-{{.Task.Slot}}"])
def test_each_slot_returns_to_its_own_node(cluster, name):
    cluster.deploy(stateful(replicas=3, mounts=[mount(name)]))
    homes = cluster.where()
    cluster.deploy(stateful(replicas=0, mounts=[mount(name)]))
    cluster.deploy(spec("load", 3, template={"Placement": {"Constraints": [f"node.hostname=={homes[0]}"]}}))
    cluster.deploy(stateful(replicas=3, mounts=[mount(name)]))
    assert (cluster.where(), len(set(homes))) == (homes, 3)


def test_another_service_finds_the_data_but_its_replicas_still_spread(cluster):
    home = cluster.start_crowded(stateful())
    cluster.deploy(stateful("backup", 3))
    assert (cluster.where("backup")[0], len(set(cluster.where("backup")))) == (home, 3)


def test_drain_names_the_volume_and_the_slot_does_not_flip_back(cluster):
    cluster.deploy(stateful())
    [home], before = cluster.where(), cluster.state
    node = before.nodes[f"node-{home}"]
    drain = c.UpdateNode(node=node.id, version=node.version, spec='{"Availability":"drain"}')
    assert cluster.submit(drain) == (
        f"volume data stays on node {home}: db.1 starts on another node without that data",
    )
    cluster.settle()
    [new_home] = cluster.where()
    assert any(
        f"left volume data behind on node {home}" in note for note in explain(cluster.state, "db").notes
    )
    [event] = [item for item in diff_events(before, cluster.state) if item["Type"] == "volume"]
    assert (event["Action"], event["Actor"]["ID"]) == ("left-behind", "data")
    assert event["Actor"]["Attributes"]["node"] == home
    cluster.set_node(home, availability="active")
    cluster.deploy(stateful(image="app:2"))
    assert cluster.where() == [new_home] != [home]


def test_suspect_node_is_waited_for_until_it_is_down(cluster):
    home = cluster.start_crowded(stateful())
    cluster.deploy(stateful(replicas=0))
    cluster.set_node(home, state=NodeState.DISCONNECTED)
    cluster.update(cluster.state.service_named("db").id, stateful())
    assert cluster.slots()[0].status.err == f"waiting for volume data on node {home}, which is not connected"
    cluster.settle()
    assert cluster.where() not in ([], [home])


def test_required_waits_for_the_node_and_for_the_old_task_on_it(cluster):
    home = cluster.start_crowded(stateful(affinity="required"))
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.settle()
    assert f"volume data on node {home}, which is down" in cluster.slots()[0].status.err
    assert "volume rm --force" in explain(cluster.state, "db").smallest_change
    cluster.set_node(home, state=NodeState.READY)
    assert not cluster.slots()[0].node_id
    cluster.settle()
    assert cluster.where() == [home]


def test_cluster_default_waits_for_a_removed_node_until_the_flag_changes(cluster):
    default = json.dumps({"Labels": {LABEL: "required"}})
    cluster.submit(c.UpdateCluster(version=cluster.state.cluster.version, spec=default))
    assert cluster.deploy(stateful()) == ()
    [home] = cluster.where()
    cluster.remove_node(home)
    cluster.settle()
    assert f"volume data on node {home}, which was removed" in cluster.slots()[0].status.err
    cluster.deploy(stateful(affinity="preferred"))
    assert [volume.node_name for volume in cluster.state.volumes] == cluster.where() != [home]


def test_invalid_or_misplaced_label_is_refused(cluster):
    with pytest.raises(InvalidArgument, match="must be auto, shared, required, preferred or none"):
        cluster.deploy(stateful(affinity="always"))
    with pytest.raises(InvalidArgument, match="must be auto, required, preferred or none"):
        cluster.submit(c.UpdateCluster(version=1, spec=json.dumps({"Labels": {LABEL: ""}})))
    with pytest.raises(InvalidArgument, match="is a service label"):
        cluster.deploy(spec("db", template={"ContainerSpec": {"Image": "a", "Labels": {LABEL: "required"}}}))


@pytest.mark.parametrize("name", ["data", "data-{{.Task.Slot}}"])
def test_one_name_with_two_definitions_warns(name):
    cluster = VolumeHarness(new=True)
    old, new = (mount(name, type="nfs", o="password=hunter2", device=device) for device in (":/a", ":/b"))
    assert cluster.deploy(stateful(mounts=[old])) == ()
    cluster.deploy(stateful(replicas=0, mounts=[old]))
    [recreated] = cluster.deploy(stateful("other", 0, mounts=[new]))
    assert "with its new options" in recreated
    assert "hunter2" not in recreated


def test_two_definitions_in_one_service_warn(cluster):
    twice = [mount("logs"), mount("logs", driver="ebs") | {"Target": "/again"}]
    [warning] = cluster.deploy(stateful("twice", 0, mounts=twice))
    assert warning.startswith("volume logs is mounted again with driver ebs")
