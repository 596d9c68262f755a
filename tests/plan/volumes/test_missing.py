"""A task whose data has disappeared from its node waits, and each remedy ends the wait."""

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes.missing import expected_volumes
from tests.plan.harness import spec
from tests.plan.volumes.harness import SharingHarness, mount, stateful
from tests.plan.volumes.image_volumes import report


def expected_by_successor(cluster):
    """Let a task fail, and return its assigned successor with the volumes that it expects."""
    old = cluster.slots()[0]
    cluster.report(old, TaskState.FAILED)
    cluster.advance(6)
    cluster.survey()
    [task] = (item for item in cluster.slots() if item.slot_key == old.slot_key)
    return task, expected_volumes(cluster.state, cluster.service("db"), task)


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize("remedy", ["import", "copy back", "forget", "affinity"])
def test_task_waits_until_a_remedy(replicas, remedy):
    cluster = SharingHarness()
    cluster.deploy(stateful(replicas=replicas))
    homes = sorted(cluster.where())
    task, names = expected_by_successor(cluster)
    node = task.node_id.removeprefix("node-")
    cluster.disks[node] = [LocalVolume(name="data", empty=True)]
    status = replace(task.status, state=TaskState.REJECTED, missing_volumes=names)
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))
    cluster.settle()
    [waiting] = (item for item in cluster.slots() if item.status.state is not TaskState.RUNNING)
    assert f"volume data on node {node}, which was deleted outside swarmpy" in waiting.status.err
    if remedy == "copy back":
        cluster.disks.clear()
    elif remedy == "affinity":
        cluster.deploy(stateful(replicas=replicas, affinity="none"))
    else:
        command = c.RecordVolume if remedy == "import" else c.ForgetVolume
        cluster.submit(command(name="data", node_id=task.node_id))
    cluster.settle()
    assert len(cluster.where()) == len(homes)
    assert remedy in ("forget", "affinity") or sorted(cluster.where()) == homes


@pytest.mark.parametrize(
    "text",
    [
        stateful(affinity="preferred"),
        stateful(mounts=[mount() | {"ReadOnly": True}]),
        stateful(mounts=[mount(type="none", o="bind", device="/srv")]),
        spec("db"),
    ],
)
def test_no_task_waits_for_a_volume_that_held_nothing_or_that_it_can_do_without(text):
    cluster = SharingHarness()
    cluster.deploy(text)
    report(cluster, empty=True)
    assert expected_by_successor(cluster)[1] == ()
