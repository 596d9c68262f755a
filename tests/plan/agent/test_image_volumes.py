"""The node reports the image volumes that a successor can take over, and does not delete those that are kept."""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.model import InspectImage, Remove
from swarmpy.plan.volumes.kept import with_mounts
from tests.plan.agent.task_harness import TEMPLATE, assigned, container, decide, local

VOLUMES = {
    "image_id": "sha256:1",
    "image_volumes": ("/data", "/site"),
    "anonymous_volumes": (("/data", "one"), ("/scratch", "two"), ("/site", "three")),
}


def test_task_runs_once_its_image_was_inspected():
    task, running = local(TaskState.STARTING), container("running", **VOLUMES)
    assert decide(task, running) == [InspectImage("t", "sha256:1", ("/data", "/site"))]
    [report] = decide(replace(task, shipped_paths=frozenset({"/site"})), running)
    assert (report.status.state, report.status.reusable_volumes) == (TaskState.RUNNING, (("/data", "one"),))


def test_removal_spares_only_the_volume_that_the_task_has_a_mount_of():
    task, exited = local(TaskState.SHUTDOWN, TaskState.REMOVE), container("exited", **VOLUMES)
    assert decide(task, exited) == [Remove("t", "c")]
    keeping = replace(task, assigned=assigned(TaskState.REMOVE, with_mounts(TEMPLATE, {"/data": "one"})))
    [removal] = decide(keeping, exited)
    assert ([item.name for item in removal.kept], removal.discarded) == (["one"], ("two", "three"))


def test_container_of_an_unknown_task_leaves_its_image_volumes():
    [removal] = decide(None, container("exited", started_at=1, **VOLUMES))
    assert [item.name for item in removal.kept] == ["one", "three"]
