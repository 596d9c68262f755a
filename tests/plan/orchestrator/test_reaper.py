"""Task reaper: history retention and deletion."""

import pytest

from swarmpy.model.commands import UpdateService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.admission import service as admission
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_cluster, make_node, spec


def crashed(stage: PlanHarness, key: str, times: int) -> None:
    for _ in range(times):
        stage.report(stage.running(key)[0], TaskState.FAILED, "task: non-zero exit (1)")
        stage.run_agents()
        stage.advance(5)
        stage.run_agents()


@pytest.mark.parametrize(("limit", "kept"), [(5, 5), (2, 2), (1, 1), (-1, 9)])
def test_history_limit_keeps_newest_tasks(limit: int, kept: int) -> None:
    stage = PlanHarness(make_node("w1"), history=limit)
    key = stage.create(spec("web"))
    stage.run_agents()
    crashed(stage, key, 8)
    stage.advance(300)  # failures are retained for the scheduler until then
    tasks = stage.tasks(key)
    assert len(tasks) == kept
    assert len(stage.running(key)) == 1


@pytest.mark.parametrize("replicas", [1, 11])
def test_permanently_failed_update_is_not_retried(replicas: int) -> None:
    """Even with a history limit of 1, the task that records the failure must be kept."""
    stage, rest = (
        PlanHarness(make_node("w1"), history=1),
        {"template": {"RestartPolicy": {"Condition": "none"}}},
    )
    config = {"UpdateConfig": {"Parallelism": 0, "Order": "start-first", "FailureAction": "continue"}}
    key = stage.create(spec("web", replicas, **rest, **config))
    stage.run_agents()
    before = {task.id for task in stage.running(key)}
    stage.update(key, spec("web", replicas, image="app:2", **rest, **config))
    for task in stage.live(key):
        if task.id not in before:
            stage.report(task, TaskState.FAILED)
    for _ in range(40):
        stage.advance(10)
        assert {task.id for task in stage.live(key)} == before


def test_tasks_needed_to_count_attempts_are_kept() -> None:
    stage = PlanHarness(make_node("w1"), history=1)
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": 3}}))
    stage.run_agents()
    crashed(stage, key, 3)
    stage.report(stage.running(key)[0], TaskState.FAILED)
    stage.advance(60)
    assert stage.live(key) == []


@pytest.mark.parametrize("attempts", [3, 5, 10])
def test_attempts_are_counted_despite_unreapable_tasks(attempts: int) -> None:
    """Tasks on a down node must not push crashes out of the history, which would grant extra attempts."""
    stage = PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"))
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": attempts}}))
    for _ in range(2):
        stage.run_agents()
        [task] = stage.running(key)
        stage.set_node(task.node_id.removeprefix("node-"), state=NodeState.DOWN)
    stage.run_agents()
    crashes = 0
    while stage.running(key) and crashes < 20:
        crashes += 1
        stage.report(stage.running(key)[0], TaskState.FAILED, "task: non-zero exit (1)")
        stage.advance(5)
        stage.run_agents()
    assert crashes == attempts + 1


def test_attempts_are_counted_after_rollback_of_unlimited_policy() -> None:
    """The surviving task's earlier crashes must still count. Found by simulator seed 900."""
    stage = PlanHarness(make_node("w1"), history=1)
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": 2}}))
    stage.run_agents()
    crashed(stage, key, 2)
    nowhere = {"Placement": {"Constraints": ["node.hostname==w9"]}}
    stage.update(key, spec("web", template=nowhere, UpdateConfig={"Order": "start-first"}))
    stage.advance(300)
    service = stage.state.services[key]
    command = UpdateService(service=key, version=service.version, spec=service.spec, rollback="previous")
    stage.put(*admission.update(stage.now, stage.state, command)[0])
    stage.plan()
    stage.advance(300)
    [task] = stage.running(key)
    stage.report(task, TaskState.FAILED, "task: non-zero exit (1)")
    stage.advance(60)
    assert stage.live(key) == []


@pytest.mark.parametrize("condition", ["none", "on-failure"])
def test_finished_task_is_not_restarted_after_failed_update(condition: str) -> None:
    """After a rollback, the surviving task decides whether the slot is refilled, not the failed new one."""
    stage, policy = PlanHarness(make_node("w1")), {"RestartPolicy": {"Condition": condition}}
    config = {"UpdateConfig": {"Order": "start-first", "FailureAction": "rollback"}}
    key = stage.create(spec("web", template=policy, **config))
    stage.run_agents()
    [old] = stage.running(key)
    stage.update(key, spec("web", image="app:2", template=policy, **config))
    [new] = [task for task in stage.live(key) if task.id != old.id]
    stage.report(new, TaskState.FAILED, "task: non-zero exit (1)")
    stage.advance(60)
    assert [task.id for task in stage.live(key)] == [old.id]
    stage.report(old, TaskState.COMPLETE)
    stage.advance(60)
    assert stage.live(key) == []


def test_separator_between_version_runs_is_reaped_with_the_older_run() -> None:
    """It must be deleted without waiting for another change in the slot."""
    stage = PlanHarness(make_node("w1"))
    key = stage.create(spec("web"))
    stage.run_agents()
    for rollback in ("", "previous"):
        service = stage.state.services[key]
        text = spec("web", image="app:2")
        command = UpdateService(service=key, version=service.version, spec=text, rollback=rollback)
        stage.put(*admission.update(stage.now, stage.state, command)[0])
        stage.plan()
        stage.run_agents()
        stage.advance(60)
    assert len(stage.tasks(key)) == 3
    stage.put(Put(make_cluster(TaskHistoryRetentionLimit=0)))
    stage.plan()
    assert stage.tasks(key) == stage.running(key)


def test_repeated_update_is_evaluated_on_its_own_tasks() -> None:
    """The old task marks where the second update started. Without it, the first update's failure would be
    attributed to the second, which would complete before its task ran.
    """
    stage = PlanHarness(make_node("w1"), history=2)
    key = stage.create(spec("web"))
    stage.run_agents()
    [old] = stage.live(key)
    stage.update(key, spec("web", image="app:2", UpdateConfig={"Order": "start-first"}))
    [new] = [task for task in stage.live(key) if task.id != old.id]
    stage.report(new, TaskState.FAILED)
    assert stage.state.services[key].update.state == "paused"
    stage.advance(60)
    stage.update(key, spec("web", image="app:2", UpdateConfig={"Order": "stop-first"}))
    stage.report(old, TaskState.SHUTDOWN)
    stage.advance(60)
    assert stage.state.services[key].update.state == "updating"
    stage.run_agents()
    stage.advance(60)
    assert stage.state.services[key].update.state == "completed"


def test_scaling_up_immediately_drops_retained_failures() -> None:
    """Recent failures are retained for the scheduler only while the service is small."""
    stage = PlanHarness(make_node("w1"), planner=reconcile.Planner().plan, history=1)
    key = stage.create(spec("web", 10))
    stage.run_agents()
    for _ in range(3):
        [task] = [task for task in stage.running(key) if task.slot == 1]
        stage.report(task, TaskState.FAILED)
        stage.advance(5)
        stage.run_agents()
    assert len(stage.tasks(key)) == 10 + 3
    stage.update(key, spec("web", 11))
    assert len(stage.tasks(key)) == 11


def test_huge_max_attempts_does_not_grow_history() -> None:
    """A MaxAttempts of a million is common in stack files and must not retain a million tasks."""
    stage = PlanHarness(make_node("w1"))
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": 1_000_000}}))
    stage.run_agents()
    crashed(stage, key, 12)
    stage.advance(300)
    assert len(stage.tasks(key)) == 5


def test_global_tasks_of_removed_node_are_deleted() -> None:
    """Otherwise every former node's tasks would be stored for the lifetime of the service."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("agent", None))
    stage.run_agents()
    stage.set_node("w2", state=NodeState.DOWN)
    stage.remove_node("w2")
    assert {task.node_id for task in stage.tasks(key)} == {"node-w1"}


def test_tasks_of_removed_service_are_deleted() -> None:
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 4))
    stage.run_agents()
    stage.remove(key)
    stage.run_agents()
    stage.plan()
    assert stage.tasks() == []
