"""Sick nodes: they send heartbeats, but report a problem with their disk or Engine."""

from swarmpy.model.conditions import printable
from swarmpy.model.limits import SICK_NODE_TIMEOUT
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_reachable, is_shutting_down

REMEDY = "repair the node"
"""The advice is not to switch the node off, because its containers may still serve from plain volumes."""


def is_sick(node: Node | None) -> bool:
    """Return whether the node is up, but may be unable to start or stop tasks and to copy data."""
    if node is None or not node.description.problem:
        return False
    return is_reachable(node) and not is_shutting_down(node)


def problem_since(now: int, node: Node, reported: str) -> int:
    """Return since when the node has had any problem without a break, given the problem that it has just
    `reported`.
    """
    if not reported:
        return 0
    if node.description.problem:
        return node.description.problem_since or now
    return now


def deadline(node: Node) -> int:
    """Return until when (cluster time, ns) a sick node is expected to recover by itself.

    If it is unknown when the problem began, the node's last change counts, which is no earlier.
    """
    return (node.description.problem_since or node.updated_at) + SICK_NODE_TIMEOUT * SECOND


def is_overdue(now: int, node: Node | None) -> bool:
    """Return whether the node is sick, and past its `deadline`."""
    return node is not None and is_sick(node) and now >= deadline(node)


def describe(node: Node | None) -> str:
    """Name a sick node and its problem. Return "" for any other node."""
    if node is None or not is_sick(node):
        return ""
    return f"node {node.hostname} reports a problem ({printable(node.description.problem)})"
