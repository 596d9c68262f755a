"""Which nodes should have a task of a global service."""

from swarmpy.model.lifecycle import Availability
from swarmpy.model.objects import Node, Service
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import availability, is_shutting_down, is_usable


def ineligible_reason(service: Service, node: Node) -> str:
    """Return why the node cannot run the global service (down, drained or constraints), or "" if it can."""
    if is_shutting_down(node):
        return "is shutting down"
    if not is_usable(node):
        return "is drained" if availability(node) == Availability.DRAIN else "is down"
    if not constraints.node_matches(service.view.task_template.placement.constraints, node):
        return f"does not satisfy the constraints of service {service.name}"
    return ""


def is_eligible(service: Service, node: Node | None) -> bool:
    """Return whether the service should have a task on the node."""
    return node is not None and not ineligible_reason(service, node)
