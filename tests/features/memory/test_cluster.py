"""The setting, and what the managers make of a shortage and of a kill."""

import json

import pytest

from swarmpy.features.history.plan import events
from swarmpy.features.memory.plan import problems, reports
from swarmpy.features.memory.plan.pressure import MIB, Reading
from swarmpy.model import conditions
from swarmpy.model.commands import UpdateCluster
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.memory import GUARD_LABEL
from swarmpy.model.lifecycle import UNHEALTHY, Role, TaskState
from swarmpy.model.objects import User
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.view import View
from swarmpy.plan.problems.nodes import condition_problems
from tests.features.images.plan_harness import Cluster
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.problems.harness import facts_of

EXIT = "task: non-zero exit (137): "
REASON = reports.task_reason(700 * MIB, Reading(0, 2000 * MIB, 60 * MIB))
LIMIT = "deploy: {resources: {limits: {memory: 512M}}}"


def set_guard(stage: Cluster, value: str | None) -> bool:
    text = json.dumps({"Labels": {GUARD_LABEL: value} if value else {}})
    stage.submit(UpdateCluster(version=stage.state.cluster.version, spec=text))
    return stage.state.cluster.memory_guard


def test_a_spec_without_the_label_changes_nothing():
    stage = Cluster(role=Role.MANAGER)
    assert [set_guard(stage, value) for value in (None, "off", None, "on")] == [True, False, False, True]
    with pytest.raises(InvalidArgument, match="use on or off"):
        set_guard(stage, "yes")


def running(**fields) -> PlanHarness:
    cluster = PlanHarness(make_node("w1"))
    cluster.create(spec("web", **fields))
    cluster.run_agents()
    return cluster


def fail(cluster: PlanHarness, cause: str) -> int:
    """Fail the task, let its replacement start, and return the seconds that it had to wait."""
    cluster.report(*cluster.running("service-web"), TaskState.FAILED, err=EXIT + cause)
    [replacement] = cluster.live("service-web")
    delay = (replacement.not_before - cluster.now) // SECOND
    cluster.advance(delay)
    cluster.run_agents()
    return delay


def test_repeated_kills_are_restarted_with_backoff_until_a_task_lasts():
    cluster = running()
    assert [fail(cluster, REASON) for _ in range(7)] == [5, 15, 30, 60, 120, 120, 120]
    cluster.advance(600)
    assert [fail(cluster, cause) for cause in (REASON, REASON, "other")] == [5, 15, 5]


def test_kills_are_in_the_timeline_and_are_one_problem_until_the_service_changes():
    cluster = running()
    fail(cluster, REASON)
    before = cluster.state
    fail(cluster, REASON)
    [event] = events.between(before, cluster.state)
    assert (event.kind, LIMIT in event.details[1]) == (events.MEMORY, True)
    [problem] = problems.kill_problems(facts_of(cluster))
    assert problem.detail == "a task was killed on w1: it had grown to 700 MiB, which left 60 MiB"
    assert (LIMIT in problem.fix, problem.superseded) == (True, False)
    cluster.update("service-web", spec("web", image="app:2"))
    assert [problem.superseded for problem in problems.kill_problems(facts_of(cluster))] == [True]


@pytest.mark.parametrize(
    ("cause", "limit", "count"),
    [("out of memory", 0, 1), ("out of memory", 64 * MIB, 0), (f"{UNHEALTHY}: {REASON}", 0, 0)],
)
def test_a_kill_by_the_kernel_is_a_problem_if_the_task_has_no_limit(cause, limit, count):
    cluster = running(template={"Resources": {"Limits": {"MemoryBytes": limit}}})
    fail(cluster, cause)
    assert len(list(problems.kill_problems(facts_of(cluster)))) == count


def test_a_shortage_names_only_the_tasks_that_a_user_may_see():
    cluster = PlanHarness(make_node("w1"))
    for stack in ("shop", "secret"):
        cluster.create(spec(f"{stack}_web", Labels={NAMESPACE_LABEL: stack}))
    notes = tuple(conditions.TaskNote(task.id, "grows") for task in cluster.tasks())
    reported = conditions.sanitize([conditions.Condition(conditions.MEMORY_PRESSURE, "short", "", notes)])
    cluster.set_node("w1", about={"conditions": reported})
    [problem] = condition_problems(facts_of(cluster))
    assert "secret_web.1 grows" in problem.detail
    cluster.state = View(User(id="u", name="u", role="deployer", stacks=("shop",))).of(cluster.state)
    [problem] = condition_problems(facts_of(cluster))
    assert problem.detail == "short; shop_web.1 grows"


def test_an_update_does_not_wait_for_the_backoff_and_fails_if_its_task_is_killed():
    cluster = running()
    for _ in range(4):
        fail(cluster, REASON)
    cluster.report(*cluster.running("service-web"), TaskState.FAILED, err=EXIT + REASON)
    cluster.update("service-web", spec("web", image="app:2", UpdateConfig={"FailureAction": "pause"}))
    cluster.run_agents()
    [task] = cluster.running("service-web")
    cluster.report(task, TaskState.FAILED, err=EXIT + REASON)
    assert cluster.state.services["service-web"].update.state == "paused"
