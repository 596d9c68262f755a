"""Replicated and global jobs, through admission and the planner."""

import json

import pytest

from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.orchestrator.progress import compute_progress, has_exhausted_restarts
from swarmpy.plan.pipeline import reconcile
from swarmpy.sim.checkers.invariants import check
from tests.plan.harness import PlanHarness, make_node, spec, submit


def job(mode, *, incremental=True, **restart):
    planner = reconcile.Planner().plan if incremental else reconcile.plan

    def checked(now, state):
        decided = planner(now, state)
        after = state.with_changes(decided.changes, state.version + 1, now)
        assert check(after) == []
        assert reconcile.plan(now, after).changes == ()
        return decided

    stage = PlanHarness(make_node("a"), make_node("b"), planner=checked, history=1)
    submit(stage, CreateService(id="job", spec=spec("job", template={"RestartPolicy": restart}, Mode=mode)))
    return stage


def end(stage, state=TaskState.COMPLETE):
    """Terminate one running task."""
    stage.run_agents()
    stage.report(stage.running("job")[0], state)
    stage.run_agents()


def counts(stage):
    found = compute_progress(stage.state, stage.state.services["job"])
    return found.running, found.completed, found.converged


@pytest.mark.parametrize("incremental", [False, True])
def test_a_replicated_job_completes_exactly_its_total_with_bounded_concurrency(incremental):
    stage = job({"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 5}}, incremental=incremental)
    seen = []
    for _ in range(5):
        end(stage)
        seen.append(counts(stage))
    assert seen == [(2, 1, False), (2, 2, False), (2, 3, False), (1, 4, False), (0, 5, True)]
    stage.advance(3600)
    assert [task.slot for task in stage.tasks("job")] == [0, 1, 2, 3, 4]
    assert explain(stage.state, "job").summary.startswith("5 of 5 tasks completed")


def test_a_failed_task_is_retried_in_its_slot_after_the_delay_until_the_attempts_are_used():
    stage = job({"ReplicatedJob": {"TotalCompletions": 2}}, MaxAttempts=1)
    end(stage, TaskState.FAILED)
    assert [(task.slot, task.desired) for task in stage.live("job")] == [(0, TaskState.READY)]
    stage.advance(5)
    assert not has_exhausted_restarts(stage.state, stage.state.services["job"])
    end(stage, TaskState.FAILED)
    assert [task.slot for task in stage.running("job")] == [1]
    end(stage)
    assert counts(stage) == (0, 1, False)
    assert has_exhausted_restarts(stage.state, stage.state.services["job"])


def test_node_loss_reruns_only_incomplete_tasks():
    stage = job({"ReplicatedJob": {"MaxConcurrent": 4}})
    stage.run_agents()
    done, lost = (task for task in stage.running("job") if task.node_id == "node-a")
    stage.report(done, TaskState.COMPLETE)
    stage.set_node("a", state=NodeState.DOWN)
    stage.remove_node("a")
    stage.run_agents()
    assert counts(stage) == (3, 1, False)
    assert lost.slot in {task.slot for task in stage.running("job")}


@pytest.mark.parametrize("mode", [{"ReplicatedJob": {"MaxConcurrent": 2}}, {"GlobalJob": {}}])
def test_any_update_runs_the_job_again_once_the_old_tasks_have_stopped(mode):
    stage = job(mode)
    end(stage)
    old, service = {task.id for task in stage.tasks("job")}, stage.state.services["job"]
    submit(stage, UpdateService(service="job", version=service.version, spec=service.spec))
    assert sorted(task.desired.api_name for task in stage.live("job")) == ["ready", "running"]
    stage.run_agents()
    assert counts(stage) == (2, 0, False)
    assert old.isdisjoint(task.id for task in stage.tasks("job"))
    stage.remove("job")
    stage.run_agents()
    assert stage.tasks() == []


def test_a_global_job_runs_once_per_node_also_on_nodes_that_qualify_later():
    stage = job({"GlobalJob": {}})
    stage.set_node("b", availability="drain")
    end(stage)
    assert counts(stage) == (0, 1, True)
    stage.set_node("a", availability="drain")
    for name in "ab":
        stage.set_node(name, availability="active")
    assert [task.node_id for task in stage.live("job")] == ["node-b"]
    end(stage)
    assert counts(stage) == (0, 2, True)


def test_counts_get_swarm_defaults_and_are_validated():
    stored = json.loads(job({"ReplicatedJob": {"MaxConcurrent": 3}}).state.services["job"].spec)
    assert stored["Mode"] == {"ReplicatedJob": {"MaxConcurrent": 3, "TotalCompletions": 3}}
    with pytest.raises(InvalidArgument, match="would never run"):
        job({"ReplicatedJob": {"MaxConcurrent": 0, "TotalCompletions": 1}})
