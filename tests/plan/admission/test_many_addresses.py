"""Cost of a node address change in a very large cluster."""

from swarmpy.model.commands import ObserveNode
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.admission.node import observe
from swarmpy.plan.allocator import pools
from tests.plan.harness import START, PlanHarness, make_node


def test_address_change_does_not_parse_all_other_addresses(monkeypatch):
    """Parsing them all would block the leader for two minutes when 5,000 nodes change address at once."""
    state = PlanHarness(*(make_node(f"n{number}") for number in range(100))).state
    parsed, canonical = [], pools.canonical
    monkeypatch.setattr(pools, "canonical", lambda text: parsed.append(text) or canonical(text))
    [put], _ = observe(START, state, ObserveNode(node="node-n0", state=NodeState.READY, address="192.0.2.9"))
    assert put.item.status.address == "192.0.2.9"
    assert len(parsed) < 5
