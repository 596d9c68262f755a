"""Scaling, removal, history, and global services."""

import json

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.orchestrator.modes.replicated import MAX_SLOTS_PER_PLAN
from swarmpy.plan.orchestrator.slots import spec_parts
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.types import Plan
from tests.plan.harness import PlanHarness, make_node, spec


def started(text: str, *nodes, **options):
    stage = PlanHarness(*(nodes or (make_node("w1"), make_node("w2"))), **options)
    key = stage.create(text)
    stage.run_agents()
    return stage, key


def slots(stage, key):
    return sorted(task.slot for task in stage.live(key))


def test_scaling_fills_the_lowest_free_slots():
    stage, key = started(spec("web", 2))
    stage.update(key, spec("web", 5))
    assert slots(stage, key) == [1, 2, 3, 4, 5]


def test_scale_down_order_is_fullest_node_then_not_running_then_highest_slot():
    stage, key = started(spec("web", 2), make_node("w1"), make_node("w2", availability="pause"))
    stage.set_node("w2", availability="active")
    stage.update(key, spec("web", 3))
    stage.run_agents()
    assert stage.tasks_per_node(key) == {"w1": 2, "w2": 1}
    stage.update(key, spec("web", 2))
    assert stage.tasks_per_node(key) == {"w1": 1, "w2": 1}
    gone = [task for task in stage.tasks(key) if task.desired == TaskState.REMOVE]
    assert [task.node_id for task in gone] == ["node-w1"]
    stage.run_agents()
    assert len(stage.tasks(key)) == 2


def test_scale_down_prefers_tasks_that_are_not_running():
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 2))
    second = next(task for task in stage.live(key) if task.slot == 2)
    stage.report(second, TaskState.RUNNING)
    stage.update(key, spec("web", 1))
    assert slots(stage, key) == [2]


def test_scale_down_removes_unassigned_slots_first():
    text = spec("web", 2, template={"Resources": {"Reservations": {"NanoCPUs": 3 * 10**9}}})
    stage, key = started(text, make_node("w1"))
    [waiting] = [task for task in stage.live(key) if not task.node_id]
    raw = json.loads(text) | {"Mode": {"Replicated": {"Replicas": 1}}}
    stage.update(key, json.dumps(raw))
    assert waiting.id not in stage.state.tasks
    assert len(stage.running(key)) == 1


def test_scale_to_zero_and_back():
    stage, key = started(spec("web", 3))
    stage.update(key, spec("web", 0))
    stage.run_agents()
    assert stage.tasks(key) == []
    stage.update(key, spec("web", 3))
    assert slots(stage, key) == [1, 2, 3]


def test_tasks_of_removed_service_are_deleted_once_stopped():
    stage, key = started(spec("web", 3))
    stage.remove(key)
    assert [task.desired for task in stage.tasks(key)] == [TaskState.REMOVE] * 3
    stage.run_agents()
    assert stage.tasks(key) == []


def test_tasks_of_removed_service_are_kept_while_their_node_is_down():
    stage, key = started(spec("web", 1), make_node("w1"))
    stage.set_node("w1", state=NodeState.DOWN)
    stage.remove(key)
    assert len(stage.tasks(key)) == 1
    stage.remove_node("w1")
    assert stage.tasks(key) == []


def test_history_is_bounded_and_counts_the_live_task():
    stage, key = started(spec("web", 1), history=3)
    for _ in range(6):
        stage.report(stage.running(key)[0], TaskState.FAILED)
        stage.advance(5)
        stage.run_agents()
    stage.advance(300)  # failures are retained for the scheduler until then
    assert len(stage.tasks(key)) == 3


def test_a_negative_limit_keeps_all_history():
    stage, key = started(spec("web", 1), history=-1)
    for _ in range(8):
        stage.report(stage.running(key)[0], TaskState.FAILED)
        stage.advance(5)
        stage.run_agents()
    assert len(stage.tasks(key)) == 9


def test_global_service_has_one_task_per_eligible_node():
    stage, key = started(
        spec("agent", None, template={"Placement": {"Constraints": ["node.labels.zone==a"]}}),
        make_node("w1", labels={"zone": "a"}), make_node("w2", labels={"zone": "a"}, availability="drain"),
        make_node("w3"), make_node("w4", labels={"zone": "a"}, availability="pause"),
    )  # fmt: skip
    assert stage.tasks_per_node(key) == {"w1": 1}
    [task] = stage.live(key)
    assert (task.slot, task.status.state) == (0, TaskState.RUNNING)
    stage.set_node("w4", availability="active")
    stage.set_node("w3", labels={"zone": "a"})
    assert stage.tasks_per_node(key) == {"w1": 1, "w3": 1, "w4": 1}
    stage.set_node("w1", labels={})
    assert stage.tasks_per_node(key) == {"w3": 1, "w4": 1}


def test_global_tasks_on_a_paused_node_stay_and_are_not_replaced():
    stage, key = started(spec("agent", None), make_node("w1"))
    stage.set_node("w1", availability="pause")
    [task] = stage.running(key)
    stage.report(task, TaskState.FAILED)
    stage.advance(60)
    assert [item.id for item in stage.live(key)] == [task.id]
    stage.set_node("w1", availability="active")
    stage.advance(5)
    stage.run_agents()
    assert len(stage.running(key)) == 1


def test_a_global_task_that_does_not_fit_waits_on_its_node():
    reserve = {"Resources": {"Reservations": {"MemoryBytes": 1 << 40}}}
    stage, key = started(spec("agent", None, template=reserve), make_node("w1"))
    [task] = stage.live(key)
    assert (task.node_id, task.status.state) == ("node-w1", TaskState.PENDING)
    assert task.status.err == "insufficient resources on 1 node"


def test_global_task_is_recreated_when_its_node_returns():
    stage, key = started(spec("agent", None), make_node("w1"))
    stage.set_node("w1", state=NodeState.DOWN)
    assert stage.live(key) == []
    stage.set_node("w1", state=NodeState.READY)
    assert stage.live(key)[0].desired == TaskState.READY
    stage.run_agents()
    assert len(stage.running(key)) == 1


def test_reused_slot_waits_for_its_previous_task():
    """After a quick scale-down and scale-up, the new task starts only once the removed one has terminated."""
    stage, key = started(spec("web", 2))
    stage.update(key, spec("web", 1))
    (gone,) = [task for task in stage.tasks(key) if task.desired == TaskState.REMOVE]
    stage.update(key, spec("web", 2))
    (fresh,) = [task for task in stage.live(key) if task.slot == gone.slot]
    assert fresh.desired == TaskState.READY
    stage.run_agents()
    (fresh,) = [task for task in stage.live(key) if task.slot == gone.slot]
    assert fresh.desired == TaskState.RUNNING


def test_large_service_is_created_in_consecutive_plans():
    """Computing tens of thousands of tasks to commit only 1,000 would block the leader long enough to trigger
    repeated elections.
    """
    stage = PlanHarness(make_node("w1"), planner=lambda now, state: Plan())
    key = stage.create(spec("web", 2 * MAX_SLOTS_PER_PLAN + 500))
    stage.planner = reconcile.Planner().plan
    sizes = []
    while True:
        decided = stage.plan()
        if not decided.changes:
            break
        sizes.append(len(decided.changes))
        more = len(slots(stage, key)) < 2 * MAX_SLOTS_PER_PLAN + 500
        assert (decided.wake_at == stage.now) is more
    assert sizes == [MAX_SLOTS_PER_PLAN, MAX_SLOTS_PER_PLAN, 500]
    assert slots(stage, key) == list(range(1, 2 * MAX_SLOTS_PER_PLAN + 501))


def test_spec_parts_preserves_unknown_fields():
    template = {"ContainerSpec": {"Image": "app:1", "Env": ["A=ü/\\n"]}, "Unknown": [1.5, None]}
    text = json.dumps({"Name": "web", "TaskTemplate": template})
    assert spec_parts(text) == (json.dumps(template, separators=(",", ":"), ensure_ascii=False), "{}")
    # Not valid JSON, but the stdlib accepts it, so an older version may have stored it.
    assert spec_parts('{"TaskTemplate": {"Unknown": NaN}}') == ('{"Unknown":NaN}', "{}")
