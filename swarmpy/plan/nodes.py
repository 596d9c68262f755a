"""Nodes as all planners see them: whether one is there, and what its operator allows.

What belongs here: questions about one node that more than one planner asks. What does not: what a node has
left (plan/scheduler/), when a silent one is down (plan/liveness.py).
"""

from __future__ import annotations

from functools import lru_cache

from swarmpy.model.lifecycle import Availability, NodeState
from swarmpy.model.objects import Node
from swarmpy.model.specs import node_view


def is_reachable(node: Node | None) -> bool:
    """Whether the node is a member that is not down."""
    return node is not None and node.status.state != NodeState.DOWN


def availability(node: Node) -> Availability:
    """What the operator asked of the node."""
    return _parse_availability(node.spec)


@lru_cache(maxsize=20_000)
def _parse_availability(spec: str) -> Availability:
    return Availability[node_view(spec).availability.upper()]


def is_active(node: Node | None) -> bool:
    """Whether the operator lets the node take new tasks."""
    return node is not None and availability(node) == Availability.ACTIVE


def is_usable(node: Node | None) -> bool:
    """Whether tasks may stay on the node: a member, not down, not drained."""
    return node is not None and is_reachable(node) and availability(node) != Availability.DRAIN
