"""Crash loop detection, as `explain` shows it."""

import pytest

from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.diagnostics.explain import explain
from tests.plan.harness import SECOND, PlanHarness, make_node, spec, submit

EXIT_3 = "task: non-zero exit (3)"


def crash(stage, key, times, *, after=1, state=TaskState.FAILED, err=EXIT_3):
    """Let the task fail `times` times, and leave its replacement running."""
    for _ in range(times):
        stage.run_agents()
        stage.advance(after)
        stage.report(stage.running(key)[0], state, err)
        stage.advance(5)
    stage.run_agents()


def summary(stage, later=0, reference="c"):
    return explain(stage.state, reference, stage.now + later * SECOND).summary


@pytest.mark.parametrize(
    ("state", "err", "cause"),
    [
        (TaskState.FAILED, EXIT_3, "exit code 3"),
        (TaskState.FAILED, "task: non-zero exit (137): out of memory", "exit code 137: out of memory"),
        (TaskState.FAILED, "exec: no such file", "error: exec: no such file"),
        (TaskState.COMPLETE, "", "exit code 0"),
    ],
)
def test_running_between_crashes_is_not_convergence(state, err, cause):
    stage = PlanHarness(make_node("a"))
    crash(stage, stage.create(spec("c")), 3, state=state, err=err)
    assert summary(stage) == f"1 of 1 tasks running; crash loop: failed 3 times, last {cause}"
    assert summary(stage, reference="c.1") == f"running on node a; its slot failed 3 times, last {cause}"


@pytest.mark.parametrize(("after", "stable"), [(1, 10), (60, 120), (200, 300), (86400, 10)])
def test_recovery_takes_longer_than_the_failed_runs(after, stable):
    stage = PlanHarness(make_node("a"))
    crash(stage, stage.create(spec("c")), 2, after=after)
    assert ("crash loop" in summary(stage, stable - 1)) == (after < 300)
    assert "converged" not in summary(stage, stable - 1)
    assert summary(stage, stable) == "1 of 1 tasks running: converged"


def test_trimmed_history_gives_a_lower_bound():
    stage = PlanHarness(make_node("a"))
    crash(stage, stage.create(spec("c")), 9)
    assert summary(stage).endswith("failed at least 5 times, last exit code 3")


def test_crash_loop_shows_without_any_history():
    stage = PlanHarness(make_node("a"), history=1)
    crash(stage, stage.create(spec("c", None)), 3)
    assert summary(stage).endswith("restarted recently; the task history is too short to show why")
    assert summary(stage, 10).endswith("converged")


def test_failures_of_an_older_spec_do_not_count():
    stage = PlanHarness(make_node("a"))
    key = stage.create(spec("c"))
    crash(stage, key, 2)
    stage.update(key, spec("c", image="app:2"))
    stage.run_agents()
    stage.advance(6)
    assert summary(stage) == "1 of 1 tasks running: converged"


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_failures_of_a_rolled_back_update_do_not_count_for_its_repetition(order):
    stage = PlanHarness(make_node("a"))
    config = {"FailureAction": "rollback", "Order": order, "Monitor": 5 * SECOND}
    key = stage.create(spec("c", UpdateConfig=config))
    stage.run_agents()
    for _ in range(2):
        stage.update(key, spec("c", image="app:2", UpdateConfig=config))
        assert "failed" not in summary(stage)
        stage.run_agents()
        stage.report(max(stage.running(key), key=lambda task: task.created_at), TaskState.FAILED, EXIT_3)
        for _ in range(3):
            stage.advance(6)
            stage.run_agents()
        assert stage.state.services[key].update.state == "rollback_completed"


def test_failure_of_a_task_that_outlived_a_placement_change_counts():
    stage = PlanHarness(make_node("a"))
    key = stage.create(spec("c"))
    stage.run_agents()
    stage.update(key, spec("c", template={"Placement": {"Constraints": ["node.hostname==a"]}}))
    crash(stage, key, 1)
    assert summary(stage).endswith("failed 1 time, last exit code 3")


@pytest.mark.parametrize("mode", [{"Replicated": {"Replicas": 1}}, {"ReplicatedJob": {}}])
def test_there_is_no_crash_loop_once_the_restarts_have_ended(mode):
    stage, key = PlanHarness(make_node("a")), "c"
    policy = {"RestartPolicy": {"Condition": "on-failure", "MaxAttempts": 2}}
    submit(stage, CreateService(id=key, spec=spec("c", template=policy, Mode=mode)))
    crash(stage, key, 2)
    assert "crash loop" in summary(stage)
    crash(stage, key, 1)
    assert summary(stage).endswith(" running; failed 3 times, last exit code 3")
