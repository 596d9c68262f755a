"""Which port a task must open before its first health check is run early."""

from types import SimpleNamespace

import pytest

from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.plan.agent.tasks.readiness import early_check
from tests.features.routes.plan_harness import Cluster


@pytest.mark.parametrize(
    ("route", "exposed", "awaited"),
    [
        ("", (4369, 5671, 5672, 25672), {5672}),
        ("mq.test,port=15672", (4369, 5672, 15672), {5672}),
        ("a.test,port=80", (80, 9100), {80}),
        ("", (80, 9100), {80, 9100}),
    ],
)
def test_the_ports_of_clients_count_first(route, exposed, awaited):
    cluster = Cluster()
    cluster.deploy("app", route)
    assigned = build_assignment(cluster.tasks()[0], cluster.state.services["app"], cluster.state)
    container = SimpleNamespace(id="c", pid=7, health="starting", exposed_ports=exposed)
    assert [one.ports for one in early_check(assigned, container, 0)] == [awaited]
