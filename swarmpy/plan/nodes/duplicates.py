"""Decisions and messages about a node identity that two machines claim, as after cloning a VM."""

from collections.abc import Collection

from msgspec.structs import replace

from swarmpy.model import status_text
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.plan.nodes.liveness import MAX_EXTENDED_TIMEOUT
from swarmpy.plan.nodes.status import has_connected
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def may_return(now: int, node: Node, addresses: Collection[str]) -> bool:
    """Return whether a new daemon with `addresses` could be a copy of a node that is about to reconnect.

    The time limit is for a node that did move, and whose old address now belongs to another host.
    """
    status = node.status
    if not has_connected(node) or status.address in addresses or status.state is NodeState.DOWN:
        return False
    return status.state is NodeState.READY or now - status.since < MAX_EXTENDED_TIMEOUT


def notice(original: str, copy: str) -> str:
    """Return the status message for a node whose copy was turned away. The arguments are their addresses."""
    return status_text.duplicate_notice(
        copy,
        f"was turned away, and the machine at {original} keeps its identity: "
        "run 'swarmpy leave' on the copy and join it as a new node",
    )


def clear_notices(state: ClusterState, address: str) -> list[Change]:
    """Clear the notices about a copy at `address`, which has joined as a new node."""
    return [
        Put(replace(node, status=replace(node.status, message="")), "its copy joined as a new node")
        for node in state.nodes
        if status_text.duplicate_address(node.status.message) == address
    ]
