"""Which replacements are gaps behind a route, and which old tasks may finish their transfers."""

import pytest
from msgspec.structs import replace

from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network import gaps
from swarmpy.plan.network.transfers import may_finish_transfers
from swarmpy.plan.orchestrator.drain_delay import DRAIN_LABEL
from swarmpy.state.changes import Put
from tests.plan.harness import GIB, PlanHarness, make_node, spec

APP = "service-app"


def app(force=0, replicas=1, **extra):
    template = {"Networks": [{"Target": "network-shop"}], "ForceUpdate": force} | reserving(3)
    return spec("app", replicas, template=template, **extra)


def reserving(gibibytes):
    return {"Resources": {"Reservations": {"MemoryBytes": gibibytes * GIB}}}


def shop(history=5, **extra):
    """Return a cluster in which `app` runs behind a route, and the task of `app`."""
    stage = PlanHarness(make_node("w1", feature_level=FEATURE_LEVEL), history=history)
    stage.create_ingress()
    stage.create_network("shop")
    stage.create(app(**extra))
    stage.create(spec("front", Labels={ROUTES_LABEL: "a.test,port=80", dependencies.ORDER_LABEL: "app"}))
    stage.run_agents()
    stage.advance(1)
    return stage, stage.running(APP)[0]


def test_a_gap_lasts_through_failed_attempts_without_any_task_history():
    stage, old = shop(history=0)
    stage.update(APP, app(1, UpdateConfig={"FailureAction": "continue"}))
    stage.pull_images()
    old = stage.state.tasks[old.id]
    assert gaps.needs_withdrawal(stage.state, old)
    stage.put(Put(replace(old, status=replace(old.status, listeners=2))))
    assert gaps.interim_backends(stage.state, stage.tasks()) == {old.id}
    stage.report(old, TaskState.SHUTDOWN)
    stage.report(stage.live(APP)[0], TaskState.FAILED)
    stage.advance(10)
    assert [task.id for task in gaps.gap_tasks(stage.state, APP)] == [old.id]
    duties = gaps.listener_duties(stage.state, stage.state.services[APP])
    assert duties == {stage.live(APP)[0].id: gaps.ListenerDuties(expected_listeners=2)}
    stage.run_agents()
    assert (gaps.gap_tasks(stage.state, APP), old.id in stage.state.tasks) == ([], False)


JOB = {"Mode": {"ReplicatedJob": {}}}
NO_GAPS = {
    "crash": ({}, lambda stage, old: stage.report(old, TaskState.FAILED)),
    "lost node": ({}, lambda stage, _: stage.set_node("w1", state=NodeState.DOWN)),
    "scaled to 0": ({}, lambda stage, _: stage.update(APP, app(replicas=0))),
    "job": (JOB, lambda stage, _: stage.update(APP, app(1, **JOB))),
}


@pytest.mark.parametrize(("options", "change"), NO_GAPS.values(), ids=NO_GAPS)
def test_only_a_planned_replacement_is_a_gap(options, change):
    stage, old = shop(**options)
    change(stage, old)
    assert gaps.listener_duties(stage.state, stage.state.services[APP]) == {}
    assert not gaps.interim_backends(stage.state, stage.tasks())


def roll_back(stage):
    service = stage.state.services[APP]
    stage.put(Put(replace(service, update=replace(service.update, state="rollback_started"))))


TRANSFERS = {
    "nothing": (lambda stage: None, True),
    "a task that would not fit anyway": (lambda stage: stage.create(spec("x", template=reserving(6))), True),
    "a task that needs its room": (lambda stage: stage.create(spec("x", template=reserving(4))), False),
    "the replacement fails": (lambda stage: stage.report(stage.running(APP)[0], TaskState.FAILED), False),
    "drain": (lambda stage: stage.set_node("w1", availability="drain"), False),
    "explicit delay": (lambda stage: stage.update(APP, app(1, Labels={DRAIN_LABEL: "5"})), False),
    "removal": (lambda stage: stage.remove(APP), False),
    "rollback": (roll_back, False),
}


@pytest.mark.parametrize(("change", "allowed"), TRANSFERS.values(), ids=TRANSFERS)
def test_transfers_go_on_only_while_they_delay_nothing(change, allowed):
    stage, old = shop()
    stage.update(APP, app(1, UpdateConfig={"Order": "start-first"}))
    stage.report(next(task for task in stage.live(APP) if task.id != old.id), TaskState.RUNNING)
    change(stage)
    assert may_finish_transfers(stage.state, stage.state.tasks[old.id]) == allowed
