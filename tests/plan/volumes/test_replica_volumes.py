"""Each of several replicas keeps the volume that only its image declares, once it has written to it."""

import pytest

from swarmpy.features.oneoff.plan.admission import build_task
from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.model import commands as c
from swarmpy.model.labels import ROUTES_LABEL, canary
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.volumes.kept import image_mounts
from tests.plan.harness import spec
from tests.plan.volumes.harness import START_FIRST, SharingHarness, drain
from tests.plan.volumes.image_volumes import NAME, OTHER, report

THIRD = "c" * 64
ROUTED = {"Labels": {ROUTES_LABEL: "db.test,port=80,tls=off"}}


def app(version=1, replicas=2, **extra) -> str:
    return spec("db", replicas, image=f"app:{version}", **extra)


def names(cluster) -> list[str]:
    return [image_mounts(task.template).get("/data", "") for task in cluster.slots()]


def written(replicas=2, **extra) -> SharingHarness:
    cluster = SharingHarness()
    cluster.deploy(app(1, replicas, **extra))
    for slot, name in enumerate((NAME, OTHER)[: replicas or 2]):
        report(cluster, name, slot=slot)
    return cluster


def update(cluster, text: str) -> tuple[str, ...]:
    warnings = cluster.deploy(text)
    for _ in range(4):
        cluster.settle()
    return warnings


@pytest.mark.parametrize("extra", [{}, ROUTED])
def test_each_slot_keeps_its_own_and_snapshots_have_it(extra):
    cluster = written(**extra)
    home = cluster.where()
    assert not [text for text in update(cluster, app(2, **extra)) if "/data" in text]
    assert {task.view.container.image for task in cluster.slots()} == {"app:2"}
    assert (cluster.where(), names(cluster)) == (home, [NAME, OTHER])
    assert excluded_names(cluster.state, {NAME, OTHER, THIRD}) == {THIRD}
    for replicas in (1, 0, 3):
        update(cluster, app(2, replicas, **extra))
        assert names(cluster) == [NAME, OTHER, ""][:replicas]


def test_global_service_keeps_one_on_each_node():
    cluster = written(None)
    before = dict(zip(cluster.where(), names(cluster), strict=True))
    update(cluster, app(2, None))
    assert dict(zip(cluster.where(), names(cluster), strict=True)) == before
    assert set(before.values()) == {NAME, OTHER, ""}


@pytest.mark.parametrize("how", [{"empty": True}, {"path": "/tmp"}])
def test_volume_without_data_is_not_kept(how):
    cluster = SharingHarness()
    cluster.deploy(app())
    report(cluster, **how)
    assert (update(cluster, app(2)), len(cluster.state.volumes)) == ((), 0)


def test_slot_does_not_wait_for_its_node():
    cluster = written()
    lost = cluster.where()[1]
    cluster.set_node(lost, state=NodeState.DOWN)
    cluster.settle()
    assert (len(cluster.where()), lost in cluster.where()) == (2, False)
    assert cluster.state.volume_on(OTHER, f"node-{lost}").left_by


def test_drain_moves_it():
    cluster = written()
    drain(cluster, cluster.where()[1])
    target = cluster.finish_move()
    assert (cluster.where()[1], names(cluster)) == (target, [NAME, OTHER])


def test_start_first_gets_a_new_volume_which_the_slot_then_keeps():
    cluster = written(**START_FIRST)
    old, service = cluster.slots(), cluster.service("db")
    [warning] = cluster.submit(
        c.UpdateService(service=service.id, version=service.version, spec=app(2, **START_FIRST))
    )
    assert "start without the data in /data" in warning
    assert [cluster.state.tasks[task.id].desired for task in old] == [TaskState.RUNNING] * 2
    update(cluster, app(2, **START_FIRST))
    assert names(cluster) == ["", ""]
    report(cluster, THIRD)
    cluster.report(cluster.slots()[0], TaskState.FAILED)
    cluster.settle()
    assert names(cluster)[0] == THIRD
    assert cluster.state.volumes_named(NAME)[0].left_by


@pytest.mark.parametrize("empty", [False, True])
def test_single_replica_starts_first_only_without_data(empty):
    cluster = SharingHarness()
    cluster.deploy(app(1, 1))
    report(cluster, empty=empty)
    [old], service = cluster.slots(), cluster.service("db")
    cluster.submit(
        c.UpdateService(service=service.id, version=service.version, spec=app(2, 1, **START_FIRST))
    )
    [new] = (task for task in cluster.slots() if task.id != old.id)
    assert (new.desired is TaskState.RUNNING) == empty
    update(cluster, app(2, 1, **START_FIRST))
    assert names(cluster) == ["" if empty else NAME]


def test_canary_and_one_off_task_get_a_new_volume():
    labels = {"Labels": {canary.LABEL: "50%"}}
    cluster = written(**labels)
    one_off = build_task(cluster.now, cluster.state, c.CreateOneOff(id="run", service="db"))
    cluster.deploy(app(2, **labels))
    tried = [task for task in cluster.state.tasks if task.is_canary]
    assert tried
    assert not any(image_mounts(task.template) for task in (one_off, *tried))


def test_first_slot_that_takes_a_volume_over_keeps_it_to_itself():
    cluster = SharingHarness()
    cluster.deploy(app())
    report(cluster, OTHER, slot=1)
    for replicas in (0, 1, 2):
        update(cluster, app(1, replicas))
    assert names(cluster) == [OTHER, ""]


@pytest.mark.parametrize("affinity", ["preferred", "none"])
def test_weak_affinity_keeps_none_and_warns(affinity):
    cluster = written(Labels={LABEL: affinity})
    warnings = update(cluster, app(2, Labels={LABEL: affinity}))
    assert any("start without the data in /data" in text for text in warnings)
    assert (names(cluster), len(cluster.state.volumes)) == (["", ""], 0)
