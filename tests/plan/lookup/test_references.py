"""Hostnames that several nodes share."""

import pytest

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.lifecycle import MESSAGE_LEFT, NodeState
from swarmpy.model.objects import Node, NodeDescription, NodeStatus
from swarmpy.plan.lookup import references
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

STATUSES = {
    "ready": NodeStatus(state=NodeState.READY, address="10.0.0.1"),
    "joining": NodeStatus(state=NodeState.UNKNOWN, address="10.0.0.2"),
    "down": NodeStatus(state=NodeState.DOWN),
    "left": NodeStatus(state=NodeState.DOWN, message=MESSAGE_LEFT),
    "left-too": NodeStatus(state=NodeState.DOWN, message=MESSAGE_LEFT),
}


def state_with(*ids: str) -> ClusterState:
    nodes = (Node(id=key, description=NodeDescription(hostname="w1"), status=STATUSES[key]) for key in ids)
    return ClusterState().with_changes(tuple(Put(node, "test") for node in nodes), 1, 1)


@pytest.mark.parametrize(
    ("live", "dead"),
    [("ready", "left"), ("joining", "left"), ("ready", "down"), ("down", "left"), ("left", "left")],
)
def test_name_means_live_node_except_for_removal(live: str, dead: str) -> None:
    state = state_with(*sorted({live, dead}))
    assert references.node(state, "w1").id == references.find_any(state, "w1").id == live
    assert references.node_to_remove(state, "w1").id == dead
    assert references.node_to_remove(state, live).id == live


def test_real_ambiguity_lists_ids() -> None:
    state = state_with(*STATUSES)
    for find in (references.node, references.find_any):
        with pytest.raises(
            InvalidArgument, match=r"IDs joining \(unknown, 10.0.0.2\), ready \(ready, 10.0.0.1\)$"
        ):
            find(state, "w1")
    with pytest.raises(InvalidArgument, match=r"IDs left \(.*\), left-too "):
        references.node_to_remove(state, "w1")
