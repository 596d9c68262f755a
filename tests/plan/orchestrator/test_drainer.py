"""Drains and evictions move running tasks in their service's update order and parallelism."""

import json

import pytest

from swarmpy.model.commands import UpdateNode
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.plan.admission import node as admission
from swarmpy.plan.diagnostics.drain_progress import departures, is_stranded, vacated
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.orchestrator import moves
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_cluster, make_node, spec
from tests.plan.oracle import checked_planner
from tests.plan.orchestrator.moves import (
    ORDERS,
    ZONE,
    run_to_the_end,
    starting,
    wait,
    web,
)


def started(text, *, spare=True):
    """Run the service on w1 and w2, next to an empty node w3 if `spare`."""
    nodes = [make_node(name, labels=ZONE) for name in ("w1", "w2")]
    stage = PlanHarness(*nodes, make_node("w3", labels=ZONE, availability="pause"), planner=checked_planner())
    key = stage.create(text)
    stage.run_agents()
    if spare:
        stage.set_node("w3", availability="active")
    return stage, key


def drain(stage, *names):
    for name in names:
        stage.set_node(name, availability="drain")


@pytest.mark.parametrize("change", [{"availability": "drain"}, {"labels": {}}])
@pytest.mark.parametrize(
    ("order", "parallelism", "expected"),
    [("stop-first", 1, (3, 1)), ("stop-first", 3, (1, 3)), ("stop-first", 0, (0, 4)),
     ("start-first", 1, (4, 1)), ("start-first", 2, (4, 2))],
)  # fmt: skip
def test_two_nodes_are_emptied_at_the_pace_of_an_update(change, order, parallelism, expected):
    stage, key = started(web(order, parallelism=parallelism))
    stage.set_node("w1", **change)
    stage.set_node("w2", **change)
    assert run_to_the_end(stage, key) == expected
    assert stage.tasks_per_node(key) == {"w3": 4}
    assert stage.plan().wake_at is None


@pytest.mark.parametrize(("order", "serving"), [("stop-first", 3), ("start-first", 4)])
@pytest.mark.parametrize("drain_first", [True, False])
def test_drain_and_update_share_the_parallelism(order, serving, drain_first):
    stage, key = started(web(order))
    drain(stage, *(["w1"] if drain_first else []))
    stage.update(key, web(order, image="app:2"))
    drain(stage, "w1")
    assert run_to_the_end(stage, key) == (serving, 1)
    stage.advance(6)
    assert [task.view.container.image for task in stage.live(key)] == ["app:2"] * 4
    assert "w1" not in stage.tasks_per_node(key)
    assert stage.state.services[key].update.state == "completed"


def test_paused_update_is_not_spread_by_a_drain():
    stage, key = started(web("start-first"))
    stage.update(key, web("start-first", image="broken"))
    stage.report(starting(stage, key)[0], TaskState.FAILED)
    drain(stage, "w1", "w2")
    assert run_to_the_end(stage, key) == (4, 1)
    assert [task.view.container.image for task in stage.live(key)] == ["app:1"] * 4
    assert stage.state.services[key].update.state == "paused"


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("crashes", [False, True])
def test_replacement_that_never_runs_delays_the_drain_by_the_timeout(order, crashes):
    stage, key = started(web(order, Labels={moves.TIMEOUT_LABEL: "30s"}))
    drain(stage, "w1")
    remaining = []
    for _ in range(7):
        remaining.append(stage.tasks_per_node(key).get("w1", 0))
        for task in starting(stage, key) if crashes else ():
            stage.report(task, TaskState.FAILED)
        wait(stage, 10)
    assert remaining == [2, 2, 2, 2, 1, 1, 1]
    assert "w1" not in stage.tasks_per_node(key)


def test_drain_ends_when_the_restart_attempts_are_used_up():
    stage, key = started(web("start-first", 2, template={"RestartPolicy": {"MaxAttempts": 1, "Delay": 0}}))
    drain(stage, "w1")
    for _ in range(2):
        assert "w1" in stage.tasks_per_node(key)
        stage.report(starting(stage, key)[0], TaskState.FAILED)
    assert "w1" not in stage.tasks_per_node(key)


@pytest.mark.parametrize("order", ORDERS)
def test_tasks_with_nowhere_to_go_stop_and_are_reported(order):
    stage, key = started(web(order, 6), spare=False)
    drain(stage, "w1", "w2")
    wait(stage, 9)
    assert len(stage.running(key)) >= 5, "a node may be about to reconnect"
    wait(stage, 45)
    assert [task.status.state for task in stage.live(key)] == [TaskState.PENDING] * 6
    left = departures(stage.state, stage.state.nodes["node-w1"])
    assert [(item.left, item.replacement) for item in left] == [(True, "pending")] * 3
    assert "nowhere to go: no suitable node" in left[0].detail


def test_reactivation_cancels_the_move():
    stage, key = started(web("start-first"))
    before = stage.running(key)
    drain(stage, "w1")
    waits = {wait for report in explain(stage.state, key).tasks for wait in report.waits}
    assert "will be moved in its turn: node w1 is drained" in waits
    assert "will stop once its replacement runs: node w1 is drained" in waits
    stage.set_node("w1", availability="active")
    stage.run_agents()
    assert stage.live(key) == before


@pytest.mark.parametrize("order", ORDERS)
def test_node_that_goes_down_loses_its_remaining_tasks_at_once(order):
    stage, key = started(web(order))
    drain(stage, "w1")
    stage.set_node("w1", state=NodeState.DOWN)
    assert [task.desired for task in starting(stage, key)] == [TaskState.RUNNING] * 2
    stage.run_agents()
    assert len(stage.live(key)) == len(stage.running(key)) == 4


@pytest.mark.parametrize(
    "text",
    [
        web("start-first", None),
        web("start-first", template={"RestartPolicy": {"Condition": "none"}}),
        web("start-first", Labels={moves.TIMEOUT_LABEL: "0s"}),
        web("start-first", Mode={"ReplicatedJob": {"MaxConcurrent": 4, "TotalCompletions": 4}}),
    ],
)
def test_tasks_that_are_not_moved_in_turn_stop_at_once(text):
    stage, key = started(text)
    assert "w1" in stage.tasks_per_node(key)
    drain(stage, "w1")
    assert "w1" not in stage.tasks_per_node(key)


@pytest.mark.parametrize(
    ("constraint", "change", "warns"),
    [
        ("node.hostname==m1", {"Availability": "drain"}, True),
        ("node.hostname==m1", {"Availability": "pause"}, False),
        ("node.labels.zone==a", {"Labels": {}}, True),
        ("node.labels.zone==a", {"Labels": {"zone": "a", "rack": "1"}}, False),
        ("node.role==worker", {"Role": "manager"}, True),
        ("node.hostname!=w9", {"Availability": "drain"}, False),
    ],
)
def test_node_update_warns_about_tasks_with_nowhere_to_go(constraint, change, warns):
    stage = PlanHarness(
        make_node("m1", labels=ZONE), make_node("m2", role=Role.MANAGER, availability="pause")
    )
    stage.create(spec("web", 2, template={"Placement": {"Constraints": [constraint]}}))
    stage.run_agents()
    stage.set_node("m2", availability="active")
    node = stage.state.nodes["node-m1"]
    command = UpdateNode(node=node.id, version=node.version, spec=json.dumps(json.loads(node.spec) | change))
    warnings = admission.update(stage.now, stage.state, command, {})[1].warnings
    assert ["no other node can take its 2 tasks" in text for text in warnings] == [True] * warns


def test_progress_says_what_a_replacement_waits_for():
    stage, key = started(web("stop-first"))
    drain(stage, "w1")
    stage.report(starting(stage, key)[0], TaskState.READY)
    [stopping] = [task for task in stage.tasks(key) if task.desired > TaskState.RUNNING]
    stage.report(stopping, TaskState.SHUTDOWN)
    [moved] = [item for item in departures(stage.state, stage.state.nodes["node-w1"]) if item.left]
    assert moved.waits[0].startswith("about to start on node")


@pytest.mark.parametrize("history", [5, 0])
def test_a_service_is_stranded_once_its_last_task_has_stopped(history):
    stage, key = started(web("stop-first", 2), spare=False)
    stage.put(Put(make_cluster(TaskHistoryRetentionLimit=history)))

    def stranded(name):
        services = vacated(stage.state, stage.state.nodes[f"node-{name}"], ["web"])
        return [one.id for one in services if is_stranded(stage.state, one)]

    drain(stage, "w1")
    wait(stage, 45)
    assert not stranded("w1")
    drain(stage, "w2")
    wait(stage, 45)
    assert stranded("w2") == [key]
