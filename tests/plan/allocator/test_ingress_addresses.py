"""Who has an address in the ingress network: there are 253 by default, and whoever holds a join token makes nodes."""

from __future__ import annotations

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.liveness import ORPHAN_AFTER
from tests.plan.harness import Stage, node, spec

PUBLISHED = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}


def held(found: Stage) -> dict[str, str]:
    """Addresses in the ingress network by node."""
    return {one.hostname: one.ingress[0] for one in found.world.nodes if one.ingress}


def ask(found: Stage, command: c.AnyCommand) -> None:
    found.put(*admit(found.now, found.world, command, {})[0])
    found.plan()


def test_a_token_alone_takes_no_address() -> None:
    stage = Stage(node("w1"))
    stage.ingress()
    for number in range(300):
        key = f"x{number}"
        join = c.JoinNode(id=key, role=Role.WORKER, address="192.0.2.7", certificate="", hostname=key)
        stage.put(*admit(stage.now, stage.world, join, {})[0])
    stage.plan()
    assert list(held(stage)) == ["w1"]
    ask(stage, c.ObserveNode(node="x7", state=NodeState.READY))
    assert sorted(held(stage)) == ["w1", "x7"]
    service = stage.create(spec("web", 3, EndpointSpec=PUBLISHED))
    stage.agents()
    assert len(stage.running(service)) == 3


def test_a_node_that_is_away_for_a_while_keeps_its_address() -> None:
    stage = Stage(node("w1"), node("w2"))
    stage.ingress()
    before = held(stage)
    for state in (NodeState.DISCONNECTED, NodeState.UNKNOWN, NodeState.DOWN):
        stage.set_node("w2", state=state)
        assert held(stage) == before


def test_one_that_is_gone_gives_its_address_back_by_itself_after_a_day() -> None:
    stage = Stage(node("w1"), node("w2"))
    stage.ingress()
    stage.set_node("w2", state=NodeState.DISCONNECTED)
    wake = stage.pass_time(5).wake_at
    assert stage.world.nodes["node-w2"].status.state is NodeState.DOWN
    assert wake == stage.now + ORPHAN_AFTER
    stage.now = wake - SECOND
    assert stage.plan().wake_at == wake
    assert sorted(held(stage)) == ["w1", "w2"]
    stage.now = wake
    assert stage.plan().wake_at is None
    assert list(held(stage)) == ["w1"]
    stage.set_node("w2", state=NodeState.READY)
    assert sorted(held(stage)) == ["w1", "w2"]


def test_machines_that_are_replaced_without_node_rm_use_up_nothing() -> None:
    stage = Stage(node("w1"), *(node(f"old{number}") for number in range(5)))
    stage.network("tight", Ingress=True, IPAM={"Config": [{"Subnet": "10.7.0.0/29"}]})
    service = stage.create(spec("web", 1, EndpointSpec=PUBLISHED))
    (task,) = stage.live(service)
    assert task.status.state is TaskState.PENDING
    assert "remove tasks, or nodes that are gone," in task.status.err
    for number in range(5):
        stage.set_node(f"old{number}", state=NodeState.DOWN)
    stage.pass_time(ORPHAN_AFTER / SECOND)
    stage.agents()
    assert len(stage.running(service)) == 1
