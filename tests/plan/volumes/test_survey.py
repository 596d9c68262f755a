"""Volumes that only the nodes know of: made by users, on a node that rejoined, or newer than a backup."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import VolumeUser
from swarmpy.model.streams.volumes import LocalVolume, Mark
from swarmpy.plan.volumes import survey, waits
from swarmpy.plan.volumes.copies import is_superseded
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import make_node
from tests.plan.volumes.harness import VolumeHarness, mount, stateful

DATA, EMPTY = LocalVolume(name="data"), LocalVolume(name="data", empty=True)
DB = (VolumeUser("db", 1),)


@pytest.fixture
def cluster():
    return VolumeHarness(new=True)


def external() -> str:
    return json.dumps(json.loads(stateful()) | {"Labels": {"com.docker.stack.namespace": "app"}})


def marked(at: int, node: str, to: str = "") -> list[LocalVolume]:
    mark = Mark(at=at, node=f"node-{node}", users=DB, moved_to=to and f"node-{to}", moved_to_name=to)
    return [replace(DATA, mark=mark)]


def reason(cluster) -> str:
    return cluster.slots()[0].status.err


@pytest.mark.parametrize("node", ["w1", "w2", "w3"])
@pytest.mark.parametrize("volume", [DATA, EMPTY, replace(DATA, options={"o": "bind", "device": "/srv"})])
def test_task_goes_to_the_node_that_has_its_external_volume(cluster, node, volume):
    cluster.disks = {name: [EMPTY] for name in ("w1", "w2", "w3") if not volume.empty} | {node: [volume]}
    cluster.deploy(external())
    assert cluster.where() == [node]


def test_external_volume_may_be_on_a_node_that_is_down(cluster):
    cluster.disks["w1"] = [DATA]
    cluster.set_node("w1", state=NodeState.DOWN)
    cluster.deploy(external())
    cluster.deploy(stateful("other", mounts=[mount("other")]))
    assert "may be on node w1: start that node" in reason(cluster)
    assert cluster.where("other")
    cluster.set_node("w1", state=NodeState.READY)
    cluster.settle()
    assert cluster.where() == ["w1"]


def test_several_copies_need_a_choice_or_a_constraint(cluster):
    cluster.disks = {"w1": [DATA], "w2": [DATA]}
    cluster.deploy(stateful())
    assert "exists on several nodes (w1, w2)" in reason(cluster)
    before = cluster.state
    cluster.submit(c.RecordVolume(name="data", node_id="node-w2"))
    cluster.settle()
    assert cluster.where() == ["w2"]
    cluster.state = before
    cluster.deploy(stateful(template={"Placement": {"Constraints": ["node.hostname!=w2"]}}))
    assert cluster.where() == ["w1"]


def test_replicas_run_only_where_a_shared_volume_is_defined(cluster):
    share = replace(DATA, options={"type": "nfs", "o": "addr=192.0.2.9", "device": ":/x"})
    cluster.disks = {"w1": [share], "w3": [share]}
    cluster.deploy(stateful(replicas=4))
    assert sorted(cluster.where()) == ["w1", "w1", "w3", "w3"]
    for node in ("w1", "w3"):
        cluster.set_node(node, state=NodeState.DOWN)
    cluster.settle()
    assert "has a driver or options only on node w1, w3" in reason(cluster)
    cluster.disks["w2"] = [share]
    cluster.settle()
    assert cluster.where() == ["w2"] * 4


@pytest.mark.parametrize(("address", "follows"), [("192.0.2.1", True), ("192.0.2.99", False)])
def test_task_follows_a_node_that_rejoined_but_not_its_clone(cluster, address, follows):
    cluster.deploy(stateful())
    [home] = cluster.where()
    cluster.set_node(home, state=NodeState.DOWN)
    again = make_node(home)
    cluster.disks[home] = marked(cluster.now, home)
    cluster.put(Put(replace(again, id="node-again", status=replace(again.status, address=address))))
    cluster.settle()
    assert cluster.where() == ["again"] * follows


@pytest.mark.parametrize(("marked_by", "follows"), [("w1", True), ("before-w1", False)])
def test_task_follows_a_node_that_rejoins_twice_before_its_mark_is_written(cluster, marked_by, follows):
    cluster.deploy(stateful(template={"Placement": {"Constraints": ["node.hostname==w1"]}}))
    cluster.disks["w1"] = marked(cluster.now, "w1")
    for old, new in (("w1", "second"), ("second", "third")):
        cluster.put(Delete("node", f"node-{old}"))
        cluster.settle()
        cluster.put(Put(replace(make_node("w1"), id=f"node-{new}")))
        cluster.settle()
        cluster.disks["w1"] = marked(cluster.now, marked_by)
    assert cluster.where() == ["third"] * follows


def restored(cluster) -> int:
    """Put the database on w1, and make that knowledge as old as after a restore. Return its time."""
    cluster.deploy(stateful(template={"Placement": {"Constraints": ["node.hostname==w1"]}}))
    cluster.deploy(stateful())
    cluster.put(*(Put(replace(item, restored_from=cluster.now)) for item in cluster.state.volumes))
    cluster.report(cluster.slots()[0], TaskState.FAILED)
    assert not cluster.slots()[0].node_id
    return cluster.now


@pytest.mark.parametrize(
    ("marks", "expected"),
    [
        ({"w1": (-5,)}, "w1"),
        ({"w1": (-5,), "w2": (-9, "w1")}, "w1"),
        ({"w1": (1, "w2"), "w2": (1,)}, "w2"),
        ({"w1": (1, "w2"), "w2": (2, "w3"), "w3": (3,)}, "w3"),
        ({"w1": (3,), "w2": (2, "w1")}, "w1"),
        ({"w1": (-5,), "w3": (4,)}, "w3"),
    ],
)
def test_marks_say_where_the_data_went_after_a_backup(cluster, marks, expected):
    backup = restored(cluster)
    cluster.disks = {node: marked(backup + at, node, *to) for node, (at, *to) in marks.items()}
    cluster.settle()
    assert cluster.where() == [expected]
    assert not any(volume.restored_from for volume in cluster.state.volumes)


def moves(cluster) -> dict[str, str]:
    return {item.node_name: item.moved_to.removeprefix("node-") for item in cluster.state.volumes}


def test_a_node_that_answers_late_still_says_that_its_copy_was_moved(cluster):
    backup = restored(cluster)
    cluster.disks = {"w1": marked(backup + 1, "w1", "w2"), "w2": marked(backup + 2, "w2")}
    cluster.set_node("w1", state=NodeState.DOWN)
    cluster.settle()
    cluster.set_node("w1", state=NodeState.READY)
    cluster.settle()
    assert (cluster.where(), moves(cluster)) == (["w2"], {"w1": "w2", "w2": ""})
    assert is_superseded(cluster.state, cluster.state.volume_on("data", "node-w1"))


@pytest.mark.parametrize("in_backup", [True, False])
@pytest.mark.parametrize("onward", ["w3", ""])
def test_marks_describe_the_other_copies_if_a_task_was_adopted_first(cluster, in_backup, onward):
    """The data went from w1 to w2. The task now runs on w3, with that data or without."""
    backup = restored(cluster)
    [old] = cluster.state.volumes
    stale = replace(new_volume(cluster.state, "data", "node-w2"), moved_to="node-w1", restored_from=backup)
    cluster.put(
        Put(replace(old, users=(), left_by=DB)),
        Put(replace(new_volume(cluster.state, "data", "node-w3"), users=DB)),
        *[Put(stale)] * in_backup,
    )
    cluster.disks = {"w1": marked(backup + 1, "w1", "w2"), "w2": marked(backup + 2, "w2", onward)}
    cluster.settle()
    assert (cluster.where(), moves(cluster)) == (["w3"], {"w1": "w2", "w2": onward, "w3": ""})
    assert is_superseded(cluster.state, cluster.state.volume_on("data", "node-w2")) == bool(onward)


@pytest.mark.parametrize("target", ["w2", "unknown"])
def test_data_that_moved_to_a_lost_node_after_the_backup_is_waited_for(cluster, target):
    cluster.disks["w1"] = marked(restored(cluster) + 1, "w1", target)
    cluster.set_node("w2", state=NodeState.DOWN)
    cluster.settle()
    assert reason(cluster).startswith(f"waiting for volume data on node {target}, which")


@pytest.mark.parametrize("state", [NodeState.UNKNOWN, NodeState.DISCONNECTED])
def test_nothing_starts_or_is_advised_while_a_node_has_yet_to_reconnect(cluster, state):
    restored(cluster)
    cluster.set_node("w3", state=state)
    request = survey.next_survey(cluster.state)
    cluster.submit(replace(request, volumes={"node-w1": (DATA,), "node-w2": ()}))
    assert reason(cluster).endswith("may be on node w3")
    assert not waits.is_blocked(cluster.slots()[0])


SHARE = LocalVolume(name="data", on_disk=False, options={"type": "nfs", "o": "addr=192.0.2.9"})


def test_global_service_gets_no_plain_volume_in_place_of_one_with_options():
    cluster = VolumeHarness(new=True)
    cluster.disks["w1"] = [SHARE]
    cluster.deploy(stateful(replicas=None))
    assert cluster.where() == ["w1"]
    waits = [task.status.err for task in cluster.slots() if task.node_id != "node-w1"]
    assert ["has a driver or options only on node w1" in text for text in waits] == [True, True]
    cluster.disks["w2"] = [SHARE]
    cluster.settle()
    assert sorted(cluster.where()) == ["w1", "w2"]


def test_global_service_stays_on_the_plain_volumes_that_it_has_written_to():
    cluster = VolumeHarness(new=True)
    cluster.deploy(stateful(replicas=None))
    cluster.disks["w1"] = [SHARE]
    cluster.put(Put(make_node("w4")))
    cluster.settle()
    cluster.deploy(stateful(replicas=None, image="app:2", UpdateConfig={"Parallelism": 0}))
    cluster.settle()
    assert sorted(cluster.where()) == ["w1", "w2", "w3"]
