"""End-to-end behaviour of a single pass of the reconciliation pipeline."""

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.pipeline.reconcile import coalesce
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import SECOND, START, PlanHarness, make_node, spec


def three_node_harness(**options):
    return PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"), **options)


def test_one_pass_takes_a_fresh_service_to_assigned_tasks():
    stage = three_node_harness()
    key = stage.create(spec("web", 3))
    assert [(task.slot, task.status.state) for task in stage.tasks(key)] == [
        (slot, TaskState.ASSIGNED) for slot in (1, 2, 3)
    ]
    assert stage.tasks_per_node(key) == {"w1": 1, "w2": 1, "w3": 1}
    assert all(stage.causes)
    assert reconcile.plan(stage.now, stage.state) == reconcile.Plan()


def test_a_failed_task_is_replaced_after_the_delay_in_the_same_slot():
    stage = three_node_harness()
    key = stage.create(spec("web", 1))
    stage.run_agents()
    [old] = stage.running(key)
    stage.report(old, TaskState.FAILED, "task: non-zero exit (1)")
    [new] = stage.live(key)
    assert (new.slot, new.replaces, new.desired) == (1, old.id, TaskState.READY)
    assert new.not_before == stage.now + 5 * SECOND
    assert new.status.state == TaskState.ASSIGNED
    assert stage.state.tasks[old.id].desired == TaskState.SHUTDOWN
    assert stage.plan().wake_at == new.not_before
    stage.run_agents()
    assert stage.advance(4.999).changes == ()
    stage.advance(0.001)
    stage.run_agents()
    assert [task.id for task in stage.running(key)] == [new.id]


def test_unresponsive_node_is_down_after_timeout_and_tasks_move_immediately():
    stage = three_node_harness()
    key = stage.create(spec("web", 3))
    stage.run_agents()
    stage.set_node("w1", state=NodeState.DISCONNECTED)
    assert stage.tasks_per_node(key) == {"w1": 1, "w2": 1, "w3": 1}
    assert stage.plan().wake_at == stage.now + int(4.5 * SECOND)
    stage.advance(4.5)
    w1 = stage.state.nodes["node-w1"]
    assert (w1.status.state, w1.status.message) == (NodeState.DOWN, "heartbeat failure")
    assert sorted(stage.tasks_per_node(key).values()) == [1, 2]
    assert "w1" not in stage.tasks_per_node(key)
    assert all(task.desired == TaskState.RUNNING for task in stage.live(key))


def test_object_created_and_deleted_in_one_plan_is_dropped():
    stage = three_node_harness()
    key = stage.create(spec("web", 1))
    [task] = stage.tasks(key)
    made = Put(task, "made")
    assert coalesce(ClusterState(), [made, Delete("task", task.id, "gone")]) == ()
    assert coalesce(stage.state, [made, Delete("task", task.id, "gone")]) == (
        Delete("task", task.id, "made; gone"),
    )


def test_last_change_of_an_object_wins():
    first, last = Service(id="s", name="a", spec="{}"), Service(id="s", name="b", spec="{}")
    assert coalesce(ClusterState(), [Put(first, "made"), Put(last, "renamed")]) == (
        Put(last, "made; renamed"),
    )


def test_empty_state_yields_empty_plan():
    assert reconcile.plan(START, ClusterState()) == reconcile.Plan()
