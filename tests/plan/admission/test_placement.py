"""Specs that can never run are refused, and those that cannot run now get a warning."""

import pytest

from swarmpy.model.commands import UpdateService
from swarmpy.model.errors import InvalidArgument
from swarmpy.plan.admission import service
from tests.plan.admission.spec_warnings import create
from tests.plan.harness import GIB, PlanHarness, make_node, spec
from tests.plan.orchestrator.exclusive_specs import HOST_PORT


def constrained(*expressions, replicas=1):
    return spec("web", replicas, template={"Placement": {"Constraints": expressions}})


def update(stage, key, text, **fields):
    command = UpdateService(service=key, version=stage.state.services[key].version, spec=text, **fields)
    changes, result = service.update(stage.now, stage.state, command)
    stage.put(*changes)
    stage.plan()
    return result.warnings


@pytest.mark.parametrize(
    "expressions",
    [
        "node.role==worker NODE.ROLE==manager",
        "node.role!=worker node.role!=manager",
        "node.role==master",
        "node.labels.a!=X node.labels.a==x",
        "node.hostname==a node.hostname==b",
        "node.ip==10.0.0.0/8 node.ip==10.1.0.0/16 node.ip==10.2.0.0/16",
        "node.ip==10.1.0.1 node.ip!=10.0.0.0/8",
        "node.ip==10.1.0.1 node.ip==fd00::/8",
        "node.ip!=x",
        "node.label.zone==a",
    ],
)
def test_impossible_constraints_are_refused(expressions):
    with pytest.raises(InvalidArgument, match="no node can ever satisfy"):
        create(PlanHarness(), constrained(*expressions.split()))


@pytest.mark.parametrize(
    "expressions",
    [
        "node.role==worker node.role==Worker node.role!=manager",
        "node.labels.a==x node.labels.A==y engine.labels.a==z",
        "node.hostname!=a node.hostname!=b",
        "node.ip==10.0.0.0/8 node.ip==10.1.0.0/16 node.ip!=10.1.0.1",
    ],
)
def test_possible_constraints_are_admitted(expressions):
    assert create(PlanHarness(), constrained(*expressions.split())) == ()


def test_stored_impossible_spec_can_be_scaled_and_repaired_but_not_restored():
    stage, both = PlanHarness(make_node("w1")), ("node.role==worker", "node.role==manager")
    key = stage.create(constrained(*both))
    assert "no node can run it" in update(stage, key, constrained(*both, replicas=2))[0]
    assert update(stage, key, constrained(both[0])) == ()
    with pytest.raises(InvalidArgument, match="no node can ever satisfy"):
        update(stage, key, constrained(both[0]), rollback="previous")


@pytest.mark.parametrize(
    ("replicas", "needs", "expected"),
    [
        (1, {"template": {"Placement": {"Constraints": ["node.labels.a==b"]}}}, "constraints not satisfied"),
        (None, {"template": {"Placement": {"Constraints": ["node.labels.a==b"]}}}, "no node can run it"),
        (1, {"template": {"Placement": {"Platforms": [{"Architecture": "arm64"}]}}}, "unsupported platform"),
        (5, {"template": {"Resources": {"Reservations": {"MemoryBytes": 3 * GIB}}}}, "only 4 of 5 tasks fit"),
        (3, {"template": {"Placement": {"MaxReplicas": 1}}}, "max replicas per node"),
        (2, HOST_PORT, "host-mode port already in use"),
        (None, HOST_PORT, "only 1 of 2 tasks fit"),
    ],
)
def test_spec_that_does_not_fit_now_gets_a_warning(replicas, needs, expected):
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    stage.create(spec("other", 1, **HOST_PORT))
    [warning] = create(stage, spec("web", replicas, **needs))
    assert expected in warning
    assert create(stage, spec("web", 0, **needs)) == ()


@pytest.mark.parametrize(("replicas", "order", "warns"), [(2, "start-first", 1), (None, "start-first", 1),
                                                          (1, "start-first", 0), (2, "stop-first", 0)])  # fmt: skip
def test_update_without_room_for_start_first_gets_a_warning(replicas, order, warns):
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", replicas, **HOST_PORT))
    warnings = update(
        stage, key, spec("web", replicas, image="app:2", UpdateConfig={"Order": order}, **HOST_PORT)
    )
    assert ["will be stopped first" in text for text in warnings] == [True] * warns


def test_invalid_move_timeout_is_refused():
    with pytest.raises(InvalidArgument, match="must be a duration"):
        create(PlanHarness(), spec("web", Labels={"io.swarmpy.move-timeout": "soon"}))
