"""Nodes' ingress addresses: older clusters have only 253, and any join token holder can create nodes."""

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.nodes.liveness import ORPHAN_TIMEOUT
from tests.plan.harness import PlanHarness, make_node, spec

PUBLISHED = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}


def ingress_addresses(found: PlanHarness) -> dict[str, str]:
    """Return the ingress addresses by node."""
    return {node.hostname: node.ingress[0] for node in found.state.nodes if node.ingress}


def submit(found: PlanHarness, command: c.AnyCommand) -> None:
    found.put(*admit(found.now, found.state, command, {})[0])
    found.plan()


def test_join_alone_allocates_no_address() -> None:
    stage = PlanHarness(make_node("w1"))
    stage.create_ingress()
    for number in range(300):
        key = f"x{number}"
        join = c.JoinNode(id=key, role=Role.WORKER, address="192.0.2.7", certificate="", hostname=key)
        stage.put(*admit(stage.now, stage.state, join, {})[0])
    stage.plan()
    assert list(ingress_addresses(stage)) == ["w1"]
    submit(stage, c.ObserveNode(node="x7", state=NodeState.READY))
    assert sorted(ingress_addresses(stage)) == ["w1", "x7"]
    service = stage.create(spec("web", 3, EndpointSpec=PUBLISHED))
    stage.run_agents()
    assert len(stage.running(service)) == 3


def test_briefly_down_node_keeps_its_address() -> None:
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    stage.create_ingress()
    before = ingress_addresses(stage)
    for state in (NodeState.DISCONNECTED, NodeState.UNKNOWN, NodeState.DOWN):
        stage.set_node("w2", state=state)
        assert ingress_addresses(stage) == before


def test_address_is_released_after_a_day_down() -> None:
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    stage.create_ingress()
    stage.set_node("w2", state=NodeState.DISCONNECTED)
    stage.advance(5)
    assert stage.state.nodes["node-w2"].status.state is NodeState.DOWN
    wake = stage.now + ORPHAN_TIMEOUT
    stage.now = wake - SECOND
    assert stage.plan().wake_at == wake
    assert sorted(ingress_addresses(stage)) == ["w1", "w2"]
    stage.now = wake
    assert stage.plan().wake_at is None
    assert list(ingress_addresses(stage)) == ["w1"]
    stage.set_node("w2", state=NodeState.READY)
    assert sorted(ingress_addresses(stage)) == ["w1", "w2"]


def test_replacing_nodes_without_node_rm_leaks_no_addresses() -> None:
    stage = PlanHarness(make_node("w1"), *(make_node(f"old{number}") for number in range(5)))
    stage.create_network("tight", Ingress=True, IPAM={"Config": [{"Subnet": "10.7.0.0/29"}]})
    service = stage.create(spec("web", 1, EndpointSpec=PUBLISHED))
    (task,) = stage.live(service)
    assert task.status.state is TaskState.PENDING
    assert "remove tasks, or nodes that are gone," in task.status.err
    for number in range(5):
        stage.set_node(f"old{number}", state=NodeState.DOWN)
    stage.advance(ORPHAN_TIMEOUT / SECOND)
    stage.run_agents()
    assert len(stage.running(service)) == 1
