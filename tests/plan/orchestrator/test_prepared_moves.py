"""A planned move stops a task only when its replacement can run."""

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.diagnostics.drain_progress import departures, unserved_slots
from swarmpy.plan.orchestrator import moves
from tests.plan.orchestrator.moves import IN_ZONE, ORDERS, ROUTED, on_w1, starting, web
from tests.sim.selection import combinations

DENIED = "pull access denied"
CAUSES = [{"availability": "drain"}, {"labels": {}}]


def keep_failing(stage, key, seconds, state=TaskState.REJECTED):
    for _ in range(seconds // 5):
        for task in starting(stage, key):
            if TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING:
                stage.report(task, state, DENIED)
        stage.advance(5)


def errors(stage):
    return [item.error for item in departures(stage.state, stage.state.nodes["node-w1"], stage.now)]


def serving(stage, key):
    return [task.id for task in stage.running(key)]


@pytest.mark.parametrize(("order", "policy"), combinations(ORDERS, [{}, {"Delay": 0}, {"MaxAttempts": 1}]))
@pytest.mark.parametrize("cause", CAUSES)
def test_task_stays_until_the_target_has_its_image(order, cause, policy):
    stage, key, [old] = on_w1(web(order, 1, template=IN_ZONE | {"RestartPolicy": policy}))
    stage.set_node("w1", **cause)
    keep_failing(stage, key, 400)
    assert serving(stage, key) == [old.id]
    for task in starting(stage, key):
        stage.report(task, TaskState.REJECTED, DENIED)
    assert errors(stage) == [f"its replacement failed on node w2: {DENIED}"]
    for _ in range(2):
        stage.advance(31)
        stage.run_agents()
    assert stage.tasks_per_node(key) == {"w2": 1}
    assert len(stage.running(key)) == 1


def test_stop_first_replacement_never_starts_beside_the_old_task_however_long_the_pull_takes():
    stage, key, [old] = on_w1(web("stop-first", 1))
    stage.set_node("w1", availability="drain")
    stage.advance(1000)
    [new] = starting(stage, key)
    assert (serving(stage, key), new.desired) == ([old.id], TaskState.READY)
    assert "not yet accepted by node w2" in errors(stage)[0]
    stage.report(new, TaskState.READY)
    stage.advance(30)
    assert (serving(stage, key), stage.state.tasks[new.id].desired) == ([], TaskState.READY)
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.state.tasks[new.id].desired is TaskState.RUNNING


def test_reactivation_withdraws_a_replacement_that_is_being_prepared():
    stage, key, [old] = on_w1(web("stop-first", 1))
    stage.set_node("w1", availability="drain")
    stage.set_node("w1", availability="active")
    assert [task.id for task in stage.live(key)] == [old.id]


@pytest.mark.parametrize("order", ORDERS)
def test_explicit_timeout_stops_the_task_all_the_same(order):
    stage, key, _ = on_w1(web(order, 1, Labels={moves.TIMEOUT_LABEL: "30s"}), history=1)
    stage.set_node("w1", availability="drain")
    keep_failing(stage, key, 40)
    assert not stage.running(key)
    stage.report(next(task for task in stage.tasks(key) if task.node_id == "node-w1"), TaskState.SHUTDOWN)
    assert errors(stage) == [], "the history no longer shows the node"
    assert [(item.name, item.left) for item in unserved_slots(stage.state, ["web"])] == [("web.1", True)]


@pytest.mark.parametrize(("extra", "stays"), [(ROUTED, True), ({}, False)])
def test_routed_task_outlasts_a_replacement_that_does_not_become_ready(extra, stays):
    stage, key, _ = on_w1(web("start-first", 1, **extra))
    stage.set_node("w1", availability="drain")
    stage.report(starting(stage, key)[0], TaskState.STARTING)
    stage.advance(400)
    assert len(stage.running(key)) == stays


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize(("extra", "stays"), [(ROUTED, True), ({}, False)])
def test_with_nowhere_to_go_only_the_last_task_of_a_route_stays(order, extra, stays):
    stage, key, _ = on_w1(web(order, 1, **extra), spare=False)
    stage.set_node("w1", availability="drain")
    stage.advance(400)
    assert len(stage.running(key)) == stays
    assert ["nothing else serves its routes" in error for error in errors(stage)] == [stays]


def test_routed_replica_with_nowhere_to_go_stops_while_another_serves():
    stage, key, _ = on_w1(web("start-first", 2, template={"Placement": {"MaxReplicas": 1}}, **ROUTED))
    stage.run_agents()
    stage.set_node("w1", availability="drain")
    stage.advance(12)
    assert [task.node_id for task in stage.running(key)] == ["node-w2"]


def test_update_that_only_changes_the_node_pulls_first():
    stage, key, [old] = on_w1(web("stop-first", 1))
    stage.update(key, web("stop-first", 1, template={"Placement": {"Constraints": ["node.hostname==w2"]}}))
    keep_failing(stage, key, 30)
    assert serving(stage, key) == [old.id]
