"""Whether a client may have reached a stack on trial. Its data then never returns unasked."""

from collections.abc import Iterable

from swarmpy.model import databases
from swarmpy.model.images import repository_of
from swarmpy.model.kinds import NETWORK, SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL, cron, dependencies
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Service, Takeover, Task
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.volumes.data import classify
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
        if service in owned(state, SERVICE, stack) and _works_unasked(state, stack, service):
            return f"service {service.name} has run, and may have taken work from a queue or a schedule"
    return ""


def _works_unasked(state: ClusterState, stack: str, service: Service) -> bool:
    """Return whether the service may get work by a way that no load balancer sees, as a worker or a tunnel
    does. A job of the release does not, and neither does what is there for the stack's other services.
    """
    view = service.requested.view
    if view.is_job:
        return cron.LABEL in view.labels
    members = (one.requested.view for one in owned(state, SERVICE, stack))
    is_needed = any(service.name.lower() in dependencies.required(one.labels) for one in members)
    return not (is_needed or databases.of_known_image(repository_of(view.task_template.container.image)))


def of_data(state: ClusterState, takeover: Takeover) -> str:
    """Return what else writes to the data that a return would replace, or ""."""
    sources = {*takeover.data, *(one.name for one in takeover.volumes if one.folder)}
    for writer in state.nodes[takeover.node_id].description.foreign_writers:
        if writer.source in sources:
            return f"container {writer.container} writes to {writer.source} too"
    for task in state.tasks_on(takeover.node_id):
        if task.view.container.labels.get(NAMESPACE_LABEL) == takeover.id:
            continue
        for mount in classify(state, task):
            if mount.is_written and mount.source in sources and holds_resources(task.status.state):
                return f"service {task.service_name} writes to {mount.source} too"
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
