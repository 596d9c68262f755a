"""A volume whose mount names another device is created again on each node, or the change is refused."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.model import Container, Create, Remove, WorkerState
from swarmpy.plan.agent.tasks.reconcile import plan
from swarmpy.state.changes import Put
from tests.plan.agent.task_harness import NODE, assigned, local
from tests.plan.volumes.harness import START_FIRST, SharingHarness, mount, stateful

OLD, NEW = (mount(type="nfs", o="addr=nas,password=hunter2", device=path) for path in (":/old", ":/new"))
OLD_FOLDER, NEW_FOLDER = (mount(type="none", o="bind", device=path) for path in ("/srv/old", "/srv/new"))


def devices(cluster):
    return {cluster.state.volume_on("data", task.node_id).options["device"] for task in cluster.slots()}


def settle(cluster):
    for _ in range(4):
        cluster.settle()


@pytest.mark.parametrize(
    ("old", "new", "replicas", "extra"),
    [(OLD, NEW, 1, {}), (OLD, NEW, 3, {}), (OLD, NEW, None, {}), (OLD_FOLDER, NEW_FOLDER, 1, START_FIRST)],
)
def test_every_node_gets_the_new_device_and_a_rollback_the_old(old, new, replicas, extra):
    cluster = SharingHarness()
    cluster.deploy(stateful(replicas=replicas, mounts=[old], **extra))
    before, nodes = devices(cluster), cluster.where()
    warnings = cluster.deploy(stateful(replicas=replicas, mounts=[new], **extra))
    assert any("with its new options" in text for text in warnings)
    assert not any("already exists" in text for text in warnings)
    settle(cluster)
    assert devices(cluster) == {new["VolumeOptions"]["DriverConfig"]["Options"]["device"]}
    assert len(set(cluster.where())) == len(nodes)
    cluster.roll_back("db")
    settle(cluster)
    assert devices(cluster) == before


@pytest.mark.parametrize(
    ("before", "after", "reason"),
    [
        ([stateful()], stateful(mounts=[NEW]), "without losing data"),
        ([stateful()], stateful("other", mounts=[NEW]), "without losing data"),
        (
            [stateful(mounts=[mount(driver="ebs")])],
            stateful(mounts=[mount(driver="ebs", size="2")]),
            "losing",
        ),
        ([stateful(mounts=[OLD])], stateful(mounts=[NEW], **START_FIRST), "start-first keeps"),
        ([stateful(replicas=4, mounts=[OLD])], stateful(replicas=4, mounts=[NEW]), "a second replica"),
        ([stateful(mounts=[OLD]), stateful("job", mounts=[OLD])], stateful(mounts=[NEW]), "service job uses"),
    ],
)
def test_change_that_a_node_could_not_apply_is_refused(before, after, reason):
    cluster = SharingHarness()
    for text in before:
        cluster.deploy(text)
    with pytest.raises(FailedPrecondition, match=reason) as refusal:
        cluster.deploy(after)
    assert "hunter2" not in refusal.value.message


def test_advice_to_scale_to_zero_works():
    cluster = SharingHarness()
    for replicas, volume in ((4, OLD), (0, OLD), (4, NEW)):
        cluster.deploy(stateful(replicas=replicas, mounts=[volume], **START_FIRST))
    assert devices(cluster) == {":/new"}


def test_service_that_has_been_running_on_the_old_device_stays_there_with_a_warning():
    cluster = SharingHarness()
    cluster.deploy(stateful(mounts=[NEW_FOLDER]))
    [record] = cluster.state.volumes
    cluster.put(Put(replace(record, options=record.options | {"device": "/srv/old"})))
    [warning] = cluster.deploy(stateful(mounts=[NEW_FOLDER], image="app:2"))
    assert "already exists with other driver options (device)" in warning
    assert "volume rm" not in warning
    assert devices(cluster) == {"/srv/old"}


def task(key, volume, state, **fields):
    template = json.dumps({"ContainerSpec": {"Image": "a", "Mounts": [volume]}})
    return replace(local(state, **fields), assigned=replace(assigned(template=template), id=key))


def decide(new, old, container_state):
    containers = (Container("c", container_state, {TASK_LABEL: "old"}),) if container_state else ()
    return plan(7, WorkerState(NODE, "cluster", {"new": new, "old": old}, containers))


def test_node_waits_for_the_old_task_and_removes_its_container():
    new, ended = task("new", NEW, TaskState.PREPARING, prepared=True), task("old", OLD, TaskState.SHUTDOWN)
    [create] = decide(new, ended, "exited")
    assert [volume.options["device"] for volume in create.definitions] == [":/new"]
    new = replace(new, blockers=frozenset({"c"}))
    waiting = decide(new, task("old", OLD, TaskState.RUNNING), "running")[0]
    assert "waiting for task web.2.old to stop" in waiting.status.message
    assert decide(replace(new, status=waiting.status), ended, "exited") == (Remove("old", "c"),)
    assert [type(action) for action in decide(new, ended, "")] == [Create]


def test_node_leaves_a_volume_that_a_task_with_the_same_mount_has_used():
    new = task("new", NEW, TaskState.PREPARING, prepared=True)
    [create] = decide(new, task("old", NEW, TaskState.FAILED), "exited")
    assert create.definitions == ()


def test_old_definition_on_an_idle_node_is_no_cause_for_a_warning():
    cluster = SharingHarness()
    for replicas, volume in ((3, OLD), (1, OLD), (1, NEW)):
        cluster.deploy(stateful(replicas=replicas, mounts=[volume]))
    assert cluster.deploy(stateful(mounts=[NEW], image="app:2")) == ()
