"""Which changes of tasks wait for the rest of their wave before other nodes get them."""

from functools import partial

import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.network import waves
from swarmpy.plan.network.waves import Urgency
from swarmpy.state.table import changed_ids
from tests.features.routes.plan_harness import Cluster

ROUTE = "site.test,port=80"


def urgency_of(cluster, action, unsent=frozenset()):
    before = cluster.state
    action()
    after = cluster.state
    changes = [
        (before.tasks.get(key), after.tasks.get(key)) for key in changed_ids(before.tasks, after.tasks)
    ]
    return waves.urgency(before, after, changes, unsent | waves.new_endpoints(changes))


def starting(cluster):
    return [one for one in cluster.tasks() if one.status.state < one.desired is TaskState.RUNNING]


def updating(**options):
    """Two of six tasks are being replaced, start-first."""
    made = Cluster()
    made.create_network("back")
    options["UpdateConfig"] = {"Parallelism": 2, "Order": "start-first"}
    made.deploy("site", ROUTE, 6, **options)
    made.settle()
    assert urgency_of(made, lambda: made.deploy("site", ROUTE, 6, image="app:2", **options)) is Urgency.NORMAL
    return made


@pytest.fixture
def cluster():
    return updating()


def start_each(cluster):
    found = ""
    while tasks := starting(cluster):
        found += urgency_of(cluster, partial(cluster.report, tasks[0], TaskState.RUNNING)).name[0]
    return found


def test_started_tasks_wait_once_their_version_is_known_unless_they_are_the_last(cluster):
    assert start_each(cluster) == "NLLLLN"


def test_a_task_that_starts_on_an_overlay_network_does_not_wait():
    """Each of the first four makes room for another."""
    assert start_each(updating(template={"Networks": [{"Target": "network-back"}]})) == "NNNNLN"


@pytest.mark.parametrize("desired", [TaskState.RUNNING, TaskState.SHUTDOWN])
def test_a_crash_never_waits_even_while_the_task_drains(cluster, desired):
    old = replace(next(one for one in cluster.tasks() if one.is_healthy), desired=desired)
    crashed = replace(old, status=replace(old.status, state=TaskState.FAILED))
    assert waves.urgency(cluster.state, cluster.state, [(old, crashed)], set()) is Urgency.FAILURE


def test_the_end_of_a_drained_task_can_wait():
    cluster = Cluster()
    cluster.deploy("site", ROUTE, 2)
    cluster.settle()
    assert urgency_of(cluster, partial(cluster.deploy, "site", ROUTE, 1)) is Urgency.NORMAL
    [leaving] = [one for one in cluster.tasks() if one.desired > TaskState.RUNNING]
    stopped = replace(leaving, status=replace(leaving.status, state=TaskState.SHUTDOWN))
    assert waves.urgency(cluster.state, cluster.state, [(leaving, stopped)], set()) is Urgency.LOW
    assert waves.urgency(cluster.state, cluster.state, [(leaving, None)], set()) is Urgency.NORMAL


def test_the_loss_of_a_node_never_waits(cluster):
    assert urgency_of(cluster, lambda: cluster.set_node("a", state=NodeState.DOWN)) is Urgency.FAILURE


def test_a_service_that_is_not_being_updated_has_no_waves():
    cluster = Cluster()
    cluster.deploy("site", ROUTE, 3)
    for task in starting(cluster):
        assert urgency_of(cluster, partial(cluster.report, task, TaskState.RUNNING)) is Urgency.NORMAL


def test_the_first_task_to_serve_again_does_not_wait():
    cluster, update = Cluster(), {"UpdateConfig": {"Parallelism": 0, "Order": "stop-first"}}
    cluster.deploy("site", ROUTE, 3, **update)
    cluster.settle()
    cluster.deploy("site", ROUTE, 3, image="app:2", **update)
    for task in cluster.tasks():
        if task.status.state < TaskState.READY:
            cluster.report(task, TaskState.READY)
    for task in cluster.tasks():
        if task.desired is TaskState.SHUTDOWN:
            cluster.report(task, TaskState.SHUTDOWN)
    first, second, _ = starting(cluster)
    assert urgency_of(cluster, lambda: cluster.report(first, TaskState.RUNNING)) is Urgency.NORMAL
    assert urgency_of(cluster, lambda: cluster.report(second, TaskState.RUNNING)) is Urgency.LOW
