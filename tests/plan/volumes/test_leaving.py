"""A change that puts a task on another volume needs a label that names the one that it leaves."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels.volumes import LEAVE_LABEL
from swarmpy.model.lifecycle import TaskState
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import spec
from tests.plan.volumes.harness import SharingHarness, VolumeHarness, mount, stateful, worker
from tests.plan.volumes.image_volumes import NAME, cache, report


def at_data(name: str, **options: str) -> dict:
    return mount(name, **options) | {"Target": "/data"}


def db(volume: dict, leave: str = "", **options) -> str:
    raw = json.loads(stateful(mounts=[volume], **options))
    raw["Labels"] |= {LEAVE_LABEL: leave} if leave else {}
    return json.dumps(raw)


def assert_refused(cluster, text: str, name: str = "old") -> None:
    with pytest.raises(FailedPrecondition) as refusal:
        cluster.deploy(text)
    assert name in str(refusal.value).partition("--leave-volume ")[2]


@pytest.fixture
def cluster():
    cluster = SharingHarness()
    cluster.deploy(db(at_data("old")))
    return cluster


@pytest.mark.parametrize(
    "other",
    [
        at_data("new"),
        at_data("new") | {"Target": "/data/"},
        at_data(""),
        at_data("old-{{.Task.ID}}"),
        at_data("old") | {"VolumeOptions": {"Subpath": "v2"}},
        {"Type": "bind", "Source": "/srv", "Target": "/data"},
        {"Type": "tmpfs", "Target": "/data"},
    ],
)
def test_other_storage_needs_the_name_of_the_volume_that_is_left(cluster, other):
    assert_refused(cluster, db(other))
    assert_refused(cluster, db(other, leave="another"))
    assert any("no longer have volume old" in text for text in cluster.deploy(db(other, leave="x, old")))


@pytest.mark.parametrize(
    ("name", "options", "replicas"),
    [
        ("old", {}, 3),
        ("old", {}, None),
        ("old-{{.Task.Slot}}", {}, 2),
        ("old-{{.Node.Hostname}}", {}, 1),
        ("old", {"type": "nfs", "o": "addr=192.0.2.9"}, 1),
    ],
)
@pytest.mark.parametrize("new_cluster", [False, True])
def test_every_kind_of_service_and_volume_is_covered(name, options, replicas, new_cluster):
    cluster = VolumeHarness(new=new_cluster)
    cluster.deploy(db(at_data(name, **options), replicas=replicas))
    cluster.deploy(db(at_data(name, **options), replicas=replicas, image="app:2"))
    for _ in range(3):
        cluster.settle()
    assert_refused(cluster, db(at_data("new"), replicas=replicas), name)
    cluster.deploy(db(at_data("new"), replicas=replicas, leave=name))


def test_stopped_service_is_covered_and_the_affinity_none_is_not(cluster):
    cluster.deploy(db(at_data("old"), replicas=0))
    assert_refused(cluster, db(at_data("new"), replicas=0))
    cluster.deploy(db(at_data("new"), affinity="none"))


@pytest.mark.parametrize(
    ("volume", "replicas"), [(at_data("old"), 0), (at_data("old") | {"ReadOnly": True}, 1)]
)
def test_volume_that_was_never_written_to_can_be_changed(volume, replicas):
    cluster = SharingHarness()
    cluster.deploy(db(volume, replicas=replicas))
    cluster.deploy(db(at_data("new")))


@pytest.mark.parametrize("text", [spec("db", 1), db(mount("old"))])
def test_mount_can_be_removed_or_moved_unless_the_image_then_gives_the_task_a_volume(cluster, text):
    before, [task] = cluster.state, cluster.slots()
    cluster.deploy(text)
    cluster.state = before
    status = replace(task.status, covered_volumes=("/data",))
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))
    assert_refused(cluster, text)


def test_affinity_that_stops_keeping_an_anonymous_volume_is_such_a_change():
    cluster = SharingHarness()
    cluster.deploy(db(at_data("")))
    assert_refused(cluster, db(at_data(""), affinity="required"), "db.{{.Task.Slot}}.data-")


def test_naming_the_volume_of_an_image_is_such_a_change_unless_it_is_the_same_one():
    cluster = SharingHarness()
    cluster.deploy(cache())
    report(cluster)
    assert_refused(cluster, db(at_data("new")), NAME)
    home = cluster.where()
    cluster.deploy(db(at_data(NAME)))
    assert cluster.where() == home


def test_label_that_stays_confirms_no_later_change_nor_a_rollback(cluster):
    cluster.deploy(db(at_data("new"), leave="old"))
    cluster.settle()
    assert_refused(cluster, db(at_data("newer"), leave="old"), "new")
    with pytest.raises(FailedPrecondition, match="--leave-volume new "):
        cluster.roll_back("db")


@pytest.mark.parametrize("by_rollback", [False, True])
def test_failed_update_is_undone_without_the_label(cluster, by_rollback):
    cluster.deploy(db(at_data("new"), leave="old", UpdateConfig={"Monitor": 600 * 10**9}))
    cluster.report(cluster.slots()[0], TaskState.FAILED)
    assert cluster.service("db").update.state == "paused"
    assert_refused(cluster, db(at_data("newer")), "new")
    cluster.roll_back("db") if by_rollback else cluster.deploy(db(at_data("old")))
    cluster.settle()
    assert cluster.slots()[0].view.container.mounts[0].source == "old"


@pytest.mark.parametrize("replicas", [1, None])
def test_stack_is_refused_even_if_it_recreates_the_service(replicas):
    cluster = SharingHarness()
    cluster.deploy_stack(worker(name="shop_db", mounts=[at_data("old")]))
    text = worker(replicas, name="shop_db", mounts=[at_data("new")])
    stack = stacks.Stack("shop", services=((text, ""),), recreate=True)
    with pytest.raises(stacks.StackError, match="--leave-volume old "):
        stacks.plan(cluster.now, cluster.state, stack, "seed", admit=ADMIT_STEP)


def test_label_needs_names(cluster):
    with pytest.raises(InvalidArgument, match="name the volumes"):
        cluster.deploy(db(at_data("new"), leave="old,"))


def database(name: str, volume: str, image: str = "postgres:17", target: str = "/data", **options) -> str:
    return worker(name=name, image=image, mounts=[at_data(volume) | {"Target": target}], **options)


def plan_after_db(*texts: str, **options) -> list[stacks.Step]:
    cluster = SharingHarness()
    cluster.deploy_stack(database("shop_db", "old", "postgres:16"))
    stack = stacks.Stack("shop", services=tuple((text, "") for text in texts), **options)
    return stacks.plan(cluster.now, cluster.state, stack, "seed", admit=ADMIT_STEP)


@pytest.mark.parametrize("prune", [True, False])
def test_renaming_both_the_service_and_its_volume_is_refused(prune):
    message = "shop_db has its data at /data in volume old, and its successor shop_pg would get volume new"
    with pytest.raises(stacks.StackError, match=message):
        plan_after_db(database("shop_pg", "new"), prune=prune)


@pytest.mark.parametrize(
    "texts",
    [
        [database("shop_pg", "new", labels={LEAVE_LABEL: "old"})],
        [database("shop_pg", "new", image="mysql")],
        [database("shop_pg", "new", target="/other")],
        [database("shop_second", "new"), database("shop_pg", "old")],
        [database("shop_second", "new"), database("shop_db", "old")],
    ],
    ids=["confirmed", "other image", "other path", "taken over", "added"],
)
def test_other_new_service_may_start_on_a_new_volume(texts):
    assert plan_after_db(*texts, prune=True)


def test_rollback_may_undo_a_rename():
    assert plan_after_db(database("shop_pg", "new"), exact_files=True)
