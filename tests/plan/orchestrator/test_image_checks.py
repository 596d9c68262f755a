"""When a health check that only the image declares counts."""

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.session import Session
from swarmpy.model import commands as c
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, compose, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.risks import ignored_checks
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec, submit

ROUTED = {ROUTES_LABEL: "shop.test,port=80"}


class Stack(PlanHarness):
    def __init__(self, level=FEATURE_LEVEL):
        super().__init__(make_node("a", feature_level=FEATURE_LEVEL))
        self.set_level(level)
        self.create_ingress()
        self.session = Session("node-a", None, 0)

    def set_level(self, level):
        self.put(Put(replace(self.state.cluster, feature_level=level)))

    def deploy(self, name, replicas=1, *, labels=None, from_compose=True, **fields):
        own = {NAMESPACE_LABEL: "s"} | ({compose.LABEL: "true"} if from_compose else {})
        text = spec(name, replicas, Labels=own | (labels or {}), **fields)
        if old := self.state.services.get(name):
            submit(self, c.UpdateService(service=name, version=old.version, spec=text))
        else:
            submit(self, c.CreateService(id=name, spec=text))

    def duty(self):
        """Return what the dispatcher, with its cache, asks of the worker's node."""
        return self.session.desired_assignments(self.state)[self.live("worker")[-1].id].image_check

    def tell(self, **fields):
        [task] = self.live("worker")
        status = replace(task.status, state=TaskState.RUNNING, **fields)
        submit(self, c.ReportTasks(node="node-a", statuses=((task.id, status),)))

    def risks(self):
        return [
            one.name for one in ignored_checks(Facts(self.now, self.now, self.state, None, frozenset(), {}))
        ]


def check(**fields):
    return {"template": {"ContainerSpec": {"Image": "app:1", "Healthcheck": fields}}}


@pytest.mark.parametrize(
    ("fields", "duty"),
    [
        ({}, "ignore"),
        (check(), "ignore"),
        (check(Test=["CMD", "check"]), ""),
        (check(Retries=5), ""),
        ({"from_compose": False}, "report"),
        ({"labels": ROUTED}, "report"),
        ({"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}, "report"),
    ],
)
def test_what_the_service_itself_declares(fields, duty):
    h = Stack()
    h.deploy("worker", **fields)
    assert h.duty() == duty


@pytest.mark.parametrize(
    ("labels", "duty"),
    [
        ({dependencies.LABEL: "worker:started"}, "ignore"),
        ({dependencies.LABEL: "worker:healthy"}, "report"),
        ({dependencies.ORDER_LABEL: "worker"} | ROUTED, "report"),
    ],
)
@pytest.mark.parametrize("is_update", [False, True])
def test_what_another_service_declares(labels, duty, is_update):
    h = Stack()
    h.deploy("worker")
    if is_update:
        h.deploy("web")
    h.tell(image_check="failing")
    assert (h.duty(), h.risks()) == ("ignore", ["worker"])
    h.deploy("web", labels=labels, image="app:2")
    assert (h.duty(), bool(h.risks())) == (duty, duty == "ignore")


def test_a_migration_is_not_behind_the_route():
    h = Stack()
    h.deploy("worker", Mode={"ReplicatedJob": {}})
    h.deploy("web", labels={dependencies.LABEL: "worker:completed"} | ROUTED)
    assert h.duty() == "ignore"


def test_a_task_that_started_without_passing_is_not_healthy():
    h = Stack()
    h.deploy("worker")
    h.tell(image_check="pending")
    h.deploy("web", labels={dependencies.LABEL: "worker:healthy"})
    assert not h.tasks("web")
    h.tell(image_check="passed")
    assert h.tasks("web")


def test_one_pass_outlasts_all_tasks():
    h = Stack()
    h.deploy("worker")
    h.tell(image_check="passed", has_listened=True)
    assert h.state.services["worker"].has_listened
    h.deploy("worker", 0)
    h.run_agents()
    assert not h.tasks()
    h.deploy("worker", image="app:2")
    assert h.duty() == ""


@pytest.mark.parametrize(
    ("is_unhealthy", "report", "duty"), [(False, "passed", ""), (True, "failing", ""), (False, "", "ignore")]
)
def test_a_task_from_before_the_upgrade_speaks_for_its_service(is_unhealthy, report, duty):
    """In the last case, the image gets its check only with the next deployment."""
    h = Stack(FEATURE_LEVEL - 1)
    h.deploy("worker", from_compose=False)
    h.tell(unhealthy=is_unhealthy)
    assert h.duty() == ""
    h.set_level(FEATURE_LEVEL)
    assert h.duty() == "report"
    h.tell(image_check=report)
    h.deploy("worker", image="app:2")
    assert h.duty() == duty
