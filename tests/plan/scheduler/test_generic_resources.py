"""Generic resources: assignment to tasks, and exposure to the container."""

from msgspec.structs import replace

from swarmpy.agent.description import describe_node
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Resource
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.template import NodeContext
from swarmpy.plan.types import EMPTY_PLAN
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import PlanHarness, make_node, spec, submit

ENGINE = [
    {"NamedResourceSpec": {"Kind": "gpu", "Value": "UUID1"}},
    {"NamedResourceSpec": {"Kind": "gpu", "Value": "UUID2"}},
    {"NamedResourceSpec": {"Kind": "gpu", "Value": "UUID3"}},
    {"NamedResourceSpec": {"Kind": "gpu", "Value": "UUID3"}},
    {"DiscreteResourceSpec": {"Kind": "ssd", "Value": 4}},
]
"""Resources as an Engine reports them, with one duplicate name."""


def reserving_spec(name, replicas=1, **kinds):
    asked = [{"DiscreteResourceSpec": {"Kind": kind, "Value": value}} for kind, value in kinds.items()]
    return spec(name, replicas, template={"Resources": {"Reservations": {"GenericResources": asked}}})


def single_node_harness():
    return PlanHarness(make_node("a", generic=describe_node({"GenericResources": ENGINE}).generic))


def test_named_resources_are_exclusive_until_task_terminates():
    stage = single_node_harness()
    web, db = stage.create(reserving_spec("web", gpu=2)), stage.create(reserving_spec("db", 2, gpu=1))
    stage.run_agents()
    assert [task.generic for task in stage.live(web)] == [(Resource("gpu", names=("UUID1", "UUID2")),)]
    assert [task.generic for task in stage.live(db)] == [(Resource("gpu", names=("UUID3",)),), ()]
    [old] = stage.live(web)
    stage.remove(web)
    assert stage.live(db)[1].status.state == TaskState.PENDING, "a stopping task still holds them"
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.live(db)[1].generic == (Resource("gpu", names=("UUID1",)),)


def test_committed_assignment_overrides_assumed_one():
    stage, planner = single_node_harness(), reconcile.Planner()
    stage.planner = lambda now, state: EMPTY_PLAN
    stage.create(reserving_spec("web", gpu=1))
    [mine] = planner.plan(stage.now, stage.state).changes
    stage.put(Put(replace(mine.item, generic=(Resource("gpu", names=("UUID2",)),))))
    stage.create(reserving_spec("db", gpu=1))
    [change] = planner.plan(stage.now, stage.state).changes
    assert change.item.generic == (Resource("gpu", names=("UUID1",)),)


def test_container_receives_its_assigned_resources():
    stage = single_node_harness()
    [task] = stage.live(stage.create(reserving_spec("web", gpu=2, ssd=3)))
    body, _ = create_body(
        build_assignment(task, None, ClusterState()), NodeContext("a", "a", "linux", "x86_64"), "cluster", {}
    )
    assert body["Env"] == ["DOCKER_RESOURCE_GPU=UUID1,UUID2", "DOCKER_RESOURCE_SSD=3"]


def test_named_reservation_gets_that_resource():
    stage = PlanHarness(make_node("a", generic=(Resource("gpu", names=("x", "y")),)))
    named = {
        "Resources": {
            "Reservations": {"GenericResources": [{"NamedResourceSpec": {"Kind": "gpu", "Value": "y"}}]}
        }
    }
    submit(stage, CreateService(id="x", spec=spec("x", 2, template=named)))
    assert [task.generic for task in stage.tasks("x")] == [(Resource("gpu", names=("y",)),), ()]
