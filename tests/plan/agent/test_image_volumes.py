"""The node reports the image volumes that a successor can take over, and does not delete those that are kept."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.images import LABEL, PUSHED
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.image_volumes import RETENTION
from swarmpy.plan.agent.tasks.model import (
    Followed,
    Inspected,
    InspectVolumes,
    KeptFolders,
    Remove,
    WorkerState,
)
from swarmpy.plan.agent.tasks.reconcile import plan
from swarmpy.plan.volumes.kept import with_mounts
from tests.plan.agent.task_harness import NODE, TEMPLATE, assigned, container, decide, local

VOLUMES = {
    "image_id": "sha256:1",
    "image_volumes": ("/data", "/site"),
    "anonymous_volumes": (("/data", "one"), ("/scratch", "two"), ("/site", "three")),
}
DATA, SITE = ("/data", "one"), ("/site", "three")
KEEPING = with_mounts(TEMPLATE, {"/data": "one"})


def test_task_runs_once_its_volumes_were_inspected():
    task, running = local(TaskState.STARTING), container("running", **VOLUMES)
    assert decide(task, running) == [InspectVolumes("t", "sha256:1", (DATA, SITE), (DATA, SITE), False)]
    [report] = decide(replace(task, inspected=Inspected((SITE,), False)), running)
    assert report.status.state is TaskState.RUNNING
    assert (report.status.reusable_volumes, report.status.empty_volumes) == ((DATA, SITE), ("/site",))


def test_only_a_change_is_reported():
    running = container("running", **VOLUMES)
    task = local(TaskState.STARTING, inspected=Inspected((SITE,), False))
    task = replace(task, status=decide(task, running)[0].status)
    assert decide(task, running) == []
    [report] = decide(replace(task, inspected=Inspected((), False)), running)
    assert report.status == replace(task.status, empty_volumes=())


def test_starting_task_reports_nothing_as_empty():
    task = local(TaskState.STARTING, inspected=Inspected((SITE,), False))
    [report] = decide(task, container("running", health="starting", **VOLUMES))
    assert (report.status.state, report.status.empty_volumes) == (TaskState.STARTING, ())


def test_exit_is_reported_after_another_inspection():
    task = local(TaskState.RUNNING, inspected=Inspected((DATA, SITE), False))
    exited = container("exited", exit_code=1, **VOLUMES)
    [inspection] = decide(task, exited)
    assert inspection.is_final
    [report] = decide(replace(task, inspected=Inspected((SITE,), True)), exited)
    assert (report.status.state, report.status.empty_volumes) == (TaskState.FAILED, ("/site",))


def test_volumes_of_a_vanished_container_may_have_data():
    task = local(TaskState.RUNNING)
    [report] = decide(replace(task, status=replace(task.status, empty_volumes=("/data",))))
    assert (report.status.state, report.status.empty_volumes) == (TaskState.FAILED, ())


def test_successor_updates_and_inspects_the_kept_volume():
    task = replace(local(TaskState.STARTING), assigned=assigned(template=KEEPING))
    [start] = decide(task, container("created"))
    assert start.kept == (DATA,)
    assert decide(task, container("running")) == [InspectVolumes("t", "", (DATA,), (), False)]


def test_removal_spares_a_kept_volume_for_good_and_a_written_one_for_a_week():
    task = local(TaskState.SHUTDOWN, TaskState.REMOVE)
    exited = container("exited", **VOLUMES)
    assert [action.is_final for action in decide(task, exited)] == [True]
    assert decide(replace(task, inspected=Inspected((DATA, SITE), True)), exited) == [Remove("t", "c")]
    task = replace(task, assigned=assigned(TaskState.REMOVE, KEEPING), inspected=Inspected((DATA,), True))
    [removal] = decide(task, exited)
    assert {item.name: item.mark.until for item in removal.kept} == {"one": 0, "three": 7 + RETENTION}
    assert removal.discarded == ("two",)


def test_container_of_an_unknown_task_leaves_its_image_volumes():
    [removal] = decide(None, container("exited", **VOLUMES))
    assert [item.name for item in removal.kept] == ["one", "three"]


def test_kept_folder_is_copied_from_the_container_that_the_leader_names():
    def folders(copied_from, template=TEMPLATE):
        old = replace(
            local(TaskState.SHUTDOWN), assigned=replace(assigned(TaskState.SHUTDOWN, template), id="old")
        )
        new = replace(
            local(TaskState.STARTING), assigned=replace(assigned(template=KEEPING), copied_from=copied_from)
        )
        containers = (
            container("created"),
            replace(container("exited"), id="before", labels={TASK_LABEL: "old"}),
        )
        node_state = WorkerState(NODE, "cluster", {"t": new, "old": old}, containers)
        [start] = (action for action in plan(7, node_state) if action.key == "t")
        return start.folders

    assert folders("old") == KeptFolders("before", (DATA,))
    assert folders("old", KEEPING).volumes == ()
    assert folders("") is folders("elsewhere") is None


def test_running_task_reports_the_keys_that_were_kept():
    task = local(TaskState.STARTING, inspected=Inspected((), False, ("/data/app.key",)))
    [report] = decide(task, container("running", **VOLUMES))
    assert report.status.kept_files == ("/data/app.key",)


def built(key, image, state, *mounts):
    mounts = mounts or ({"Type": "volume", "Source": "static", "Target": "/www/"},)
    spec = {"Image": f"web:1@sha256:{image * 64}", "Labels": {LABEL: PUSHED}, "Mounts": mounts}
    task = replace(assigned(template=json.dumps({"ContainerSpec": spec})), id=key)
    return replace(local(state), assigned=task)


def decide_beside(task, other, state):
    node_state = WorkerState(NODE, "cluster", {"t": task, "other": other}, (container(state),))
    return [action for action in plan(7, node_state) if action.key == "t"]


def test_named_volume_follows_the_built_image_of_the_task_that_remains():
    task, rival = built("t", "a", TaskState.STARTING), built("other", "b", TaskState.RUNNING)
    [start] = decide_beside(task, rival, "created")
    assert start.followed == Followed((("/www", "static"),), "web", None)
    task = replace(task, inspected=Inspected((), False, (), start.followed))
    assert not any(isinstance(action, InspectVolumes) for action in decide_beside(task, rival, "running"))
    [inspection] = decide_beside(task, built("other", "b", TaskState.FAILED), "running")
    assert inspection.followed.rivals == {"other"}


@pytest.mark.parametrize(
    "fields",
    [
        {"ReadOnly": True},
        {"Target": "/var/lib/mysql"},
        {"VolumeOptions": {"NoCopy": True}},
        {"VolumeOptions": {"DriverConfig": {"Name": "local", "Options": {"device": ":/www"}}}},
    ],
)
def test_other_volumes_do_not_follow(fields):
    mount = {"Type": "volume", "Source": "static", "Target": "/www"} | fields
    [start] = decide(built("t", "a", TaskState.STARTING, mount), container("created"))
    assert start.followed == Followed()
