"""A service with one replica keeps the volumes that only its image declares."""

from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.labels import ROUTES_LABEL, checkpoints
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.risks import RISKS
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from swarmpy.plan.volumes.mounts import tasks_using
from tests.features.rules import RULES
from tests.plan.harness import spec
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import START_FIRST, SharingHarness, drain, mount, stateful
from tests.plan.volumes.image_volumes import NAME, OTHER, cache, report

ROUTED = {"Labels": {ROUTES_LABEL: "db.test,port=80,tls=off", checkpoints.LABEL: "false"}}


def sources(cluster) -> list[str]:
    return [item.source for task in cluster.slots() for item in task.view.container.mounts]


@pytest.fixture
def cluster():
    cluster = SharingHarness()
    cluster.deploy(cache())
    report(cluster)
    return cluster


def test_running_task_is_not_restarted_and_nothing_is_warned_of(cluster):
    assert len(cluster.tasks()) == 1
    assert deployment_warnings(cluster.state, cluster.service("db")) == []
    kinds = {item.kind for source in (*RISKS, *RULES.risks) for item in source(facts_of(cluster))}
    assert {"volume-snapshot"} == {kind for kind in kinds if kind.startswith("volume")}
    [task] = cluster.slots()
    assert cluster.deploy(cache(template={"Placement": {"Constraints": ["node.role==worker"]}})) == ()
    assert cluster.slots() == [task]


@pytest.mark.parametrize("extra", [{}, ROUTED])
def test_update_keeps_the_volume_with_one_task_on_it(cluster, extra):
    cluster.deploy(cache(**extra))
    [home], service = cluster.where(), cluster.service("db")
    warnings = cluster.submit(
        c.UpdateService(service=service.id, version=service.version, spec=cache(2, **extra))
    )
    assert not [text for text in warnings if "/data" in text]
    for _ in range(20):
        with suppress(AssertionError):  # one step at a time
            cluster.run_agents(rounds=1)
        started = (task for task in tasks_using(cluster.state, NAME, f"node-{home}"))
        assert sum(task.status.state >= TaskState.STARTING for task in started) <= 1
    cluster.settle()
    assert (cluster.where(), sources(cluster)) == ([home], [NAME])
    assert cluster.slots()[0].view.container.image == "redis:7.2"
    assert deployment_warnings(cluster.state, cluster.service("db")) == []


def test_restart_scaling_to_zero_and_removal_keep_the_volume(cluster):
    home = cluster.where()
    cluster.deploy(spec("load", 3, template={"Placement": {"Constraints": [f"node.hostname=={home[0]}"]}}))
    for stop in (
        lambda: cluster.report(cluster.slots()[0], TaskState.FAILED),
        lambda: cluster.deploy(cache(replicas=0)),
        lambda: cluster.submit(c.RemoveService(service=cluster.service("db").id)),
    ):
        stop()
        cluster.settle()
        cluster.deploy(cache())
        assert (cluster.where(), sources(cluster)) == (home, [NAME])


def test_drain_moves_the_volume(cluster):
    assert "moves to another node" in drain(cluster, cluster.where()[0])[0]
    target = cluster.finish_move()
    assert (cluster.where(), sources(cluster)) == ([target], [NAME])
    assert not [item for item in find_problems(facts_of(cluster), RULES) if item.kind == "volume-left"]


def test_lost_node_holds_no_unwritten_volume_back_and_that_notifies():
    cluster = SharingHarness()
    cluster.deploy(spec("db"))
    used = []
    for _ in range(3):
        report(cluster, empty=True)
        used += cluster.where()
        cluster.set_node(used[-1], state=NodeState.DOWN)
        cluster.settle()
        cluster.set_node(used[-1], state=NodeState.READY)
        cluster.settle()
    assert sorted(used) == ["w1", "w2", "w3"], "a node without an old copy comes first"
    assert len(cluster.where()) == 1
    assert len(cluster.state.volumes_named(NAME)) == 3
    left = [item for item in find_problems(facts_of(cluster), RULES) if item.kind == "volume-left"]
    assert [bool(item.occurred_at) for item in left] == [True, True]


def test_named_volume_still_waits_and_outweighs_a_scratch_one():
    cluster = SharingHarness()
    cluster.deploy(stateful())
    report(cluster, path="/tmp")
    [home] = cluster.where()
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.settle()
    assert cluster.where() == []
    assert NAME not in cluster.slots()[0].status.err
    target = "w2" if home == "w1" else "w1"
    cluster.submit(c.RecordVolume(name="data", node_id=f"node-{target}"))
    cluster.settle()
    assert cluster.where() == [target]


@pytest.mark.parametrize(
    ("name", "path"), [("data", "/data"), (NAME, "data"), (NAME, "/{{.Node.ID}}"), (OTHER, "/x")]
)
def test_node_cannot_report_any_volume_or_path(name, path):
    cluster = SharingHarness()
    cluster.deploy(stateful("other", mounts=[mount(OTHER)]))
    cluster.deploy(cache())
    report(cluster, name, path)
    assert sources(cluster) == []


@pytest.mark.parametrize("stopped", [False, True])
@pytest.mark.parametrize(
    "extra", [START_FIRST, {"replicas": 2}, {"replicas": 2, "Labels": {LABEL: "shared"}}]
)
def test_first_slot_keeps_its_data_when_a_second_task_is_asked_for(cluster, extra, stopped):
    if stopped:
        cluster.deploy(cache(replicas=0))
    cluster.deploy(cache(2, **extra))
    cluster.settle()
    assert (len(cluster.where()), sources(cluster)) == (extra.get("replicas", 1), [NAME])


def test_release_names_the_keys_that_it_keeps(cluster):
    cluster.deploy(cache(2))
    [task] = cluster.slots()
    status = replace(task.status, kept_files=("/data/app.key",))
    cluster.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))
    warnings = deployment_warnings(cluster.state, cluster.service("db"))
    assert ["keeps /data/app.key, although" in text for text in warnings] == [True]
