"""A release is judged on what it changed or made worse, and succeeds only on tasks that have stayed up."""

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.state.changes import Put
from tests.features.stacks.harness import node, service
from tests.features.stacks.release_harness import JOB, Releases, app

CRASHING = app("crash", "side")


class Shop(Releases):
    """The tasks of `side` also fail in the slots of `doomed`, and while `web` runs app:hostile."""

    doomed = ()

    def run_agents(self):
        super().run_agents()
        for task in self.running(self.state.service_named("side").id):
            if task.slot in self.doomed or "app:hostile" in self.images():
                self.report(task, TaskState.FAILED, "task: non-zero exit (1)")


def shop(*doomed):
    h = Shop()
    h.deploy(app(1), app(1, "side"))
    h.doomed = doomed
    h.settle(10)
    return h


@pytest.mark.parametrize("doomed", [(1,), (1, 2)])
def test_a_service_that_was_crashing_is_reported_and_the_release_stays(doomed):
    h = shop(*doomed)
    h.deploy(app(2), app(1, "side"), atomic=True)
    assert (h.states, h.images()) == (["succeeded"] * 2, {"app:2"})
    assert "service side: it was failing before this release" in h.releases[1].reason
    assert "exit code 1" in h.releases[1].reason


def test_a_service_that_had_no_node_is_reported_too():
    h = Releases()
    for version in (1, 2):
        h.deploy(app(version), app(1, "side", constraints=["node.labels.ssd==1"]))
    assert h.states == ["failed", "succeeded"]
    assert "service side: it was failing" in h.releases[1].reason


@pytest.mark.parametrize("doomed", [(), (1,)])
def test_a_release_that_makes_another_service_worse_fails(doomed):
    h = shop(*doomed)
    h.deploy(app("hostile"), app(1, "side"), atomic=True)
    h.advance(300)  # by which any slot has recovered
    h.settle(1)
    assert (h.states[1:], h.releases[1].failed, h.images()) == (["failed", "succeeded"], ("side",), {"app:1"})


def test_a_crashing_service_counts_if_the_release_changes_it_or_nothing():
    h = shop(1, 2)
    h.deploy(app(1), app(1, "side"))
    h.deploy(app(2), app(2, "side"))
    assert h.states[1:] == ["failed", "failed"]


def test_a_rollback_is_not_failed_by_a_service_that_it_has_nothing_to_do_with():
    h = shop(1, 2)
    h.deploy(app("crash"), app(1, "side"), atomic=True)
    assert (h.states[1:], h.releases[1].failed) == (["failed", "succeeded"], ("web",))


@pytest.mark.parametrize("atomic", [True, False])
def test_a_rollback_fails_if_the_damage_remains(atomic):
    h = shop()
    h.start(h.steps(stack.Stack("s", services=(app(2), app(1, "side")))), source="deploy", atomic=atomic)
    h.doomed = (1, 2)
    h.settle(60)
    if not atomic:
        h.roll_back()
    assert h.states[1:] == ["failed", "failed"]


def test_a_service_that_another_client_left_failing_does_not_fail_a_release():
    h = Releases(node("m1"))
    for step in h.steps(stack.Stack("s", services=(app(1), CRASHING))):
        h.submit(step.command)
    h.settle()
    h.deploy(app(2), CRASHING)
    assert h.states[-1] == "succeeded"
    assert h.releases[-1].already_failing


def test_a_task_that_has_just_started_is_monitored_although_its_update_has_completed():
    h = Releases()
    h.deploy(app(1))
    h.start(h.steps(stack.Stack("s", services=(app(2),))), source="rollback", restores=1)
    for _ in range(10):
        h.run_agents()
        h.advance(3)
    web = h.state.service_named("web")
    h.set_node(h.nodes_of("web")[0], availability="drain")
    for _ in range(4):
        h.run_agents()
    assert web.update.state == "completed"
    assert (
        release_outcome.judge_services(h.now, h.state, h.releases[-1])["web"].text
        == "2/2 up to date, verifying"
    )
    h.advance(5)
    assert release_outcome.judge(h.now, h.state, h.releases[-1]).state == "succeeded"


def test_a_release_that_needs_a_sick_node_fails_and_the_old_version_serves():
    h = Releases()
    h.deploy(app(1))
    for one in list(h.state.nodes):
        h.put(Put(replace(one, description=replace(one.description, problem="it hangs"))))
    h.deploy(app(2), atomic=True)
    assert (h.states, h.images()) == (["succeeded", "failed", "succeeded"], {"app:1"})
    assert "reports a problem (it hangs)" in h.releases[1].reason


def test_a_rollback_fails_the_service_at_once_but_is_worth_waiting_for():
    h = Releases()
    h.deploy(app(1))
    bad = app("crash", UpdateConfig={"FailureAction": "rollback"})
    h.start(h.steps(stack.Stack("s", services=(bad,))), source="deploy")
    seen = []
    for _ in range(20):
        verdict = release_outcome.judge_services(h.now, h.state, h.releases[-1])["web"]
        seen.append((verdict.state, verdict.is_rolling_back))
        h.settle(1)
    assert list(dict.fromkeys(seen))[-2:] == [("failed", True), ("failed", False)]


def test_a_rollback_fails_a_release_whose_specs_were_too_large_to_record():
    h = Releases()
    h.deploy(app(1))
    h.deploy(app("crash", UpdateConfig={"FailureAction": "rollback"}))
    assert release_outcome.judge(h.now, h.state, replace(h.releases[-1], specs=())).state == "failed"


@pytest.mark.parametrize(("sick_for", "fails_after"), [(0, 60), (100, 30)])
def test_a_release_gives_a_sick_node_a_minute_and_waits_for_at_least_half_of_it(sick_for, fails_after):
    h = Releases(node("m1"))
    h.deploy(app(1))
    h.set_node("m1", about={"problem": "it hangs"})
    h.advance(sick_for)
    h.start(h.steps(stack.Stack("s", services=(app(2),))), source="deploy")
    h.advance(fails_after - 1)
    assert release_outcome.judge(h.now, h.state, h.releases[-1]).state == "running"
    h.advance(1)
    assert "it hangs" in release_outcome.judge(h.now, h.state, h.releases[-1]).text


BUSY = "waiting for volume s_data on node w1, where the previous task is still stopping"
NO_NODE = "no suitable node (insufficient resources on 3 nodes)"


def after_slow_dependency():
    """Return a release of 90 s in which `first` has just completed, so that `second` has a new task."""
    h = Releases()
    jobs = (
        service("first", Mode=JOB),
        service("second", Mode=JOB, labels={dependencies.LABEL: "first:completed"}),
        service("web", labels={dependencies.LABEL: "second:completed"}),
    )
    h.start(h.steps(stack.Stack("s", services=jobs)), source="deploy")
    h.settle()
    h.report(h.running(h.state.service_named("first").id)[0], TaskState.COMPLETE)
    return h, h.live(h.state.service_named("second").id)[0]


@pytest.mark.parametrize(
    ("error", "seconds", "expected"),
    [(BUSY, 1, "running"), (BUSY, 90, "running"), (NO_NODE, 59, "running"), (NO_NODE, 61, "failed")],
)
def test_a_task_without_a_node_counts_from_when_it_began_to_wait(error, seconds, expected):
    h, task = after_slow_dependency()
    pending = replace(task, node_id="", status=replace(task.status, state=TaskState.PENDING, err=error))
    state = h.state.with_changes([Put(pending)], at=h.now)
    verdicts = release_outcome.judge_services(h.now + seconds * SECOND, state, h.releases[-1])
    assert (verdicts["second"].state, verdicts["web"].state) == (expected, expected)


def test_two_failures_of_a_late_job_do_not_fail_the_release():
    h, _ = after_slow_dependency()
    key = h.state.service_named("second").id
    for _ in range(2):
        h.run_agents()
        h.report(h.running(key)[0], TaskState.FAILED, "task: non-zero exit (1)")
        h.advance(6)
    assert hold_status(h.now, h.state, h.state.service_named("web")).state == "stalled"
    assert release_outcome.judge(h.now, h.state, h.releases[-1]).state == "running"
    assert (
        release_outcome.judge_services(h.now + 60 * SECOND, h.state, h.releases[-1])["web"].state == "failed"
    )
