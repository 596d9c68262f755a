"""The reaper: how much of a slot's history is kept, and what is removed for good."""

from __future__ import annotations

import pytest

from swarmpy.model.commands import UpdateService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan import reconcile
from swarmpy.plan.admission import service as admission
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_cluster, make_node, spec


def crashed(stage: PlanHarness, key: str, times: int) -> None:
    for _ in range(times):
        stage.report(stage.running(key)[0], TaskState.FAILED, "task: non-zero exit (1)")
        stage.run_agents()
        stage.advance(5)
        stage.run_agents()


@pytest.mark.parametrize(("limit", "kept"), [(5, 5), (2, 2), (1, 1), (-1, 9)])
def test_a_slot_keeps_its_last_tasks(limit: int, kept: int) -> None:
    stage = PlanHarness(make_node("w1"), history=limit)
    key = stage.create(spec("web"))
    stage.run_agents()
    crashed(stage, key, 8)
    stage.advance(300)  # until then placement counts the failures
    tasks = stage.tasks(key)
    assert len(tasks) == kept
    assert len(stage.running(key)) == 1


@pytest.mark.parametrize("replicas", [1, 11])
def test_an_update_that_failed_for_good_is_not_begun_anew(replicas: int) -> None:
    """With a limit of 1 the task that said so was forgotten, and the next one failed beside the old one."""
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


def test_what_the_attempts_are_counted_by_is_kept() -> None:
    stage = PlanHarness(make_node("w1"), history=1)
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": 3}}))
    stage.run_agents()
    crashed(stage, key, 3)
    stage.report(stage.running(key)[0], TaskState.FAILED)
    stage.advance(60)
    assert stage.live(key) == []


@pytest.mark.parametrize("attempts", [3, 5, 10])
def test_attempts_are_counted_beside_tasks_that_nobody_can_reap(attempts: int) -> None:
    """Of a node that is lost: for each of them the oldest crash was forgotten, and the next attempt free."""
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


def test_attempts_are_counted_after_an_update_without_a_limit_was_rolled_back() -> None:
    """The task that ran on was restarted as if it had never crashed. Simulator: seed 900."""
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
def test_who_is_done_after_an_update_that_failed_is_not_begun_anew(condition: str) -> None:
    """It was rolled back, and the task that had failed by it decided for the one that ran on."""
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


def test_what_keeps_two_runs_of_a_version_apart_goes_with_the_older_one() -> None:
    """It stayed until something else happened in the slot."""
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


def test_an_update_that_is_asked_for_again_is_judged_by_its_own_tasks() -> None:
    """The old task was forgotten, which says where the second update began, and the failure of the first was
    taken for the second's: it was complete before its task ran."""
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


def test_a_larger_service_keeps_less_from_the_moment_that_it_is_scaled() -> None:
    """By its failures placement knows the nodes where a small one fails."""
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


def test_attempts_beyond_all_counting_fill_no_store() -> None:
    """MaxAttempts of a million, as in many a stack, kept a million tasks."""
    stage = PlanHarness(make_node("w1"))
    key = stage.create(spec("web", template={"RestartPolicy": {"MaxAttempts": 1_000_000}}))
    stage.run_agents()
    crashed(stage, key, 12)
    stage.advance(300)
    assert len(stage.tasks(key)) == 5


def test_a_removed_node_leaves_nothing_of_a_global_service() -> None:
    """Each node that ever was kept its tasks in the store for as long as the service lived."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("agent", None))
    stage.run_agents()
    stage.set_node("w2", state=NodeState.DOWN)
    stage.remove_node("w2")
    assert {task.node_id for task in stage.tasks(key)} == {"node-w1"}


def test_a_removed_service_leaves_nothing() -> None:
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 4))
    stage.run_agents()
    stage.remove(key)
    stage.run_agents()
    stage.plan()
    assert stage.tasks() == []
