"""What is said first when nothing serves a host, and which task is blamed for a failure."""

import pytest
from msgspec.structs import replace

from swarmpy.features.notifications.plan.messages import alarm
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Canary
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.diagnostics.outages import outage_of
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.orchestrator.failures import find_failing, open_failures, update_failures
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.plan.problems.registry import find_problems
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.problems.harness import facts_of

PAUSES = {"Order": "stop-first", "FailureAction": "pause"}
ROLLS_BACK = {"Order": "start-first", "FailureAction": "rollback"}


def web(version=1, replicas=1, route="shop.test,port=80", config=PAUSES):
    template = {"ContainerSpec": {"Image": "app:1", "Env": [f"VERSION={version}"]}}
    return spec("web", replicas, template=template, Labels={ROUTES_LABEL: route}, UpdateConfig=config)


def started(text):
    stage = PlanHarness(*(make_node(name, feature_level=FEATURE_LEVEL) for name in ("w1", "w2")))
    stage.create_ingress()
    key = stage.create(text)
    stage.run_agents()
    return stage, key


def fail_newest(stage, key, err="task: non-zero exit (1)"):
    task = max(stage.live(key), key=lambda task: task.created_at)
    stage.report(task, TaskState.FAILED, err)
    return task


def test_explain_and_the_notification_begin_with_the_outage_and_one_command():
    stage, key = started(web())
    assert outage_of(stage.state, stage.state.services[key]) is None
    stage.update(key, web(2))
    stage.run_agents()
    fail_newest(stage, key)
    first = "othing serves shop.test: run 'swarmpy service rollback web'"
    for reference in ("web", "https://shop.test/"):
        assert explain(stage.state, reference, rules=RULES).summary.startswith(f"n{first}")
    facts = facts_of(stage)
    [problem] = [item for item in find_problems(facts, RULES) if item.kind == "service"]
    message = alarm(facts, [(problem, [])])
    assert message.title == "Nothing serves shop.test (Update paused: service web)"
    assert message.body.startswith(f"N{first}.\n")
    assert message.body.count("'swarmpy ") == 1


@pytest.mark.parametrize(
    ("route", "advice"),
    [("shop.test,port=80", "run 'swarmpy service scale web=1'"), ("shop.test,redirect=https://a.test", None)],
)
def test_service_without_replicas(route, advice):
    stage, key = started(web(replicas=0, route=route))
    outage = outage_of(stage.state, stage.state.services[key])
    assert (outage and outage.advice) == advice


def rolled_back(stage, key, version):
    stage.update(key, web(version, config=ROLLS_BACK))
    task = fail_newest(stage, key)
    stage.advance(20)
    stage.run_agents()
    stage.advance(20)
    return task


def test_only_the_last_update_s_tasks_are_blamed_for_a_rollback():
    stage, key = started(web(config=ROLLS_BACK))
    rolled_back(stage, key, 2)
    last = rolled_back(stage, key, 3)
    service = stage.state.services[key]
    assert [task.id for task in update_failures(stage.state, service)] == [last.id]
    aborted = Canary(spec_version=stage.state.version, steps="10%", state="aborted")
    stage.put(Put(replace(service, canary=aborted)))
    assert update_failures(stage.state, stage.state.services[key]) == []


def test_failure_from_which_the_slot_has_recovered_is_not_held_against_a_later_change():
    stage, key = started(web())

    def failures():
        service = stage.state.services[key]
        return open_failures(stage.now, stage.state, service, service_slots(stage.state, service))

    fail_newest(stage, key)
    assert len(failures()) == 1
    stage.advance(6)
    stage.run_agents()
    stage.advance(600)
    stage.update(key, web(replicas=2))
    assert failures() == []


def test_failed_attempts_of_a_cancelled_drain_are_forgotten():
    stage, key = started(web(config=ROLLS_BACK))
    node = stage.running(key)[0].node_id.removeprefix("node-")
    stage.set_node(node, availability="drain")
    fail_newest(stage, key)
    stage.set_node(node, availability="active")
    stage.run_agents()
    service = stage.state.services[key]
    assert find_failing(stage.now, stage.state, service, service_slots(stage.state, service)) is None


@pytest.mark.parametrize(("seconds", "failing"), [(180, False), (2, True)])
def test_losing_a_node_does_not_bring_back_crashes_from_which_its_task_had_recovered(seconds, failing):
    stage, key = started(web())
    for _ in range(2):
        fail_newest(stage, key)
        stage.advance(6)
        stage.run_agents()
    stage.advance(seconds)
    [task] = stage.running(key)
    stage.set_node(stage.state.nodes[task.node_id].hostname, state=NodeState.DOWN)
    assert ("crash loop" in explain(stage.state, "web", rules=RULES).summary) is failing
