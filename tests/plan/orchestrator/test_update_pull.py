"""A stop-first update stops no task before the new image is on the node of its replacement."""

import pytest

from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import Resource
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.oracle import checked_planner
from tests.plan.orchestrator.exclusive_specs import ONE_PER_NODE
from tests.plan.orchestrator.moves import starting

DATA = {"Type": "volume", "Source": "data", "Target": "/data"}
DATABASE = {"Labels": {"io.swarmpy.volume-affinity": "auto"}, "mounts": [DATA]}
NEEDS = [{}, *ONE_PER_NODE, DATABASE, DATABASE | ONE_PER_NODE[-1]]


def web(image, replicas=1, *, template=(), mounts=(), **extra):
    container = {"ContainerSpec": {"Image": image, "Mounts": list(mounts)}}
    return spec("web", replicas, template=container | dict(template), **extra)


def updating(nodes=1, replicas=1, **settings):
    made = [
        make_node(f"n{number}", role=Role.MANAGER, generic=(Resource("gpu", 1),)) for number in range(nodes)
    ]
    stage = PlanHarness(*made, planner=checked_planner())
    key = stage.create(web("app:1", replicas, **settings))
    stage.run_agents()
    stage.update(key, web("app:2", replicas, **settings))
    return stage, key


def images(stage, key):
    return [task.view.container.image for task in stage.running(key)]


@pytest.mark.parametrize("needs", NEEDS)
@pytest.mark.parametrize(("nodes", "replicas"), [(1, 1), (3, 1), (1, None)])
def test_the_new_task_runs_where_its_image_was_pulled(nodes, replicas, needs):
    stage, key = updating(nodes, replicas, **needs)
    stage.advance(3600)
    [pull] = starting(stage, key)
    assert (images(stage, key), pull.desired) == (["app:1"], TaskState.READY)
    assert (pull.status.state, pull.view.container.mounts) == (TaskState.ASSIGNED, ())
    assert "it only pulls the new image" in str(explain(stage.state, key).tasks)
    stage.report(pull, TaskState.READY)
    assert images(stage, key) == []
    stage.run_agents()
    stage.advance(6)
    assert [(task.node_id, task.only_pulls) for task in stage.running(key)] == [(pull.node_id, False)]
    assert (images(stage, key), len(stage.tasks(key))) == (["app:2"], 2)
    assert stage.state.services[key].update.state == "completed"


@pytest.mark.parametrize("needs", NEEDS)
@pytest.mark.parametrize("order", ["stop-first", "start-first"])
@pytest.mark.parametrize(
    ("action", "outcome"), [("pause", "paused"), ("rollback", "rollback_completed"), ("continue", "updating")]
)
def test_a_rejected_pull_stops_nothing(action, outcome, order, needs):
    stage, key = updating(UpdateConfig={"FailureAction": action, "Order": order}, **needs)
    stage.planner = reconcile.Planner().plan  # a rollback takes two plans
    [old] = stage.running(key)
    for _ in range(4):
        for task in starting(stage, key):
            stage.report(task, TaskState.REJECTED, "no space left on device")
        stage.advance(6)
    assert stage.running(key) == [old]
    assert stage.state.services[key].update.state == outcome


def test_the_end_of_the_old_task_ends_the_wait():
    stage, key = updating()
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert [task.only_pulls for task in stage.live(key)] == [False]
    stage.run_agents()
    assert images(stage, key) == ["app:2"]


@pytest.mark.parametrize(
    "loss", [{"state": NodeState.DOWN}, {"availability": "drain"}, {"availability": "pause"}]
)
def test_the_update_outlives_the_pulling_node(loss):
    stage, key = updating(2)
    stage.set_node(starting(stage, key)[0].node_id.removeprefix("node-"), **loss)
    for _ in range(3):
        stage.run_agents()
        stage.advance(6)
    assert images(stage, key) == ["app:2"]


def test_a_pause_withdraws_the_other_pulls():
    stage, key = updating(2, 2, UpdateConfig={"Parallelism": 2})
    stage.report(starting(stage, key)[0], TaskState.REJECTED)
    stage.run_agents()
    assert (images(stage, key), starting(stage, key)) == (["app:1"] * 2, [])


def test_a_later_update_replaces_the_pull():
    stage, key = updating()
    stage.update(key, web("app:3"))
    assert [task.view.container.image for task in stage.live(key)] == ["app:1", "app:3"]
    stage.run_agents()
    assert images(stage, key) == ["app:3"]


def test_an_update_still_spreads_to_an_empty_node():
    stage, key = updating(1, 2)
    stage.run_agents()
    stage.put(Put(make_node("late")))
    stage.update(key, web("app:3", 2))
    stage.run_agents()
    assert stage.tasks_per_node(key) == {"n0": 1, "late": 1}


def test_a_pull_that_finds_no_node_does_not_hold_up_a_drain():
    stage, key = updating()
    stage.update(key, web("app:3", template={"Placement": {"Constraints": ["node.labels.disk==none"]}}))
    stage.set_node("n0", availability="drain")
    for _ in range(20):
        stage.advance(1)
    assert images(stage, key) == []


def test_a_change_to_start_first_during_the_pull_stops_nothing():
    stage, key = updating()
    stage.advance(1)
    stage.update(key, web("app:2", UpdateConfig={"Order": "start-first"}))
    [task] = starting(stage, key)
    stage.report(task, TaskState.READY)
    assert images(stage, key) == ["app:1"]
    stage.run_agents()
    stage.advance(6)
    assert images(stage, key) == ["app:2"]
