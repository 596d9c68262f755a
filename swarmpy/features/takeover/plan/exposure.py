"""Whether a client may have reached a stack on trial. Its data then never returns unasked."""

from collections.abc import Iterable

from swarmpy.model.kinds import NETWORK, SERVICE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.lookup.stacks import owned
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def entries(state: ClusterState, stack: str) -> list[Service]:
    """Return the services with a route or a port, and those that share their namespaces."""
    direct = [one for one in owned(state, SERVICE, stack) if one.requested.view.routes or one.requested.ports]
    return [*direct, *(other for one in direct for other in partners(state, one))]


def of_changes(state: ClusterState, stack: str, changes: Iterable[Change]) -> str:
    """Return how a command's changes open the stack, or "".

    A task enters the load balancers in the Raft entry that records it as running, so none is missed.
    """
    for task in (one.item for one in changes if isinstance(one, Put) and isinstance(one.item, Task)):
        service = state.services.get(task.source_id)
        if service is None or task.status.state is not TaskState.RUNNING:
            continue
        if task.one_off and service in owned(state, SERVICE, stack):
            return f"a command has run in service {service.name}"
        if service in entries(state, stack):
            return f"service {service.name} was given traffic"
    return ""


def of_state(state: ClusterState, stack: str) -> str:
    """Return a way into the stack that is open as soon as a container starts, or ""."""
    own = {"none", *(key for one in owned(state, NETWORK, stack) for key in (one.id, one.name))}
    members = owned(state, SERVICE, stack)
    for service in state.services:
        networks = {one.target for one in service.view.task_template.networks}
        if service not in members:
            if not networks.isdisjoint(own - {"none"}):
                return f"service {service.name} is on one of its networks"
        elif any(task.node_id and task.desired >= TaskState.RUNNING for task in state.tasks_of(service.id)):
            if any(port.publish_mode == "host" for port in service.ports):
                return f"service {service.name} has a port of its node"
            if not networks <= own:
                return f"service {service.name} is on a network that is not the stack's"
    return ""
