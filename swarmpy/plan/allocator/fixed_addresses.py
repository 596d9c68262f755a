"""Finds out what holds a fixed address, or has a claim to it.

Successive tasks of a service are all allocated its address, because a lost node's task keeps its addresses
for a day, and a replacement is prepared before its predecessor has stopped. The network table lists the
address for only one of them; see `plan.network.shared_addresses`.
"""

from collections.abc import Iterator

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.network import fixed
from swarmpy.model.network.addressing import strip_prefix
from swarmpy.model.objects import Network, Service, StandaloneContainer, Task
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.state.cluster_state import ClusterState


def named_in(spec: ServiceSpec, *references: str) -> set[str]:
    """Return the spec's fixed addresses on a network, given that network's ID or name, or both."""
    attachments = (one for one in spec.task_template.networks if one.target in references)
    return {address for one in attachments for address in fixed.addresses(one.driver_opts)}


def claimed_by(service: Service, network_id: str) -> set[str]:
    """Return the fixed addresses that the service has, or can get without another command."""
    specs = [service.view, service.requested.view]
    if service.previous_spec and service.update is not None and service.update.state == "updating":
        specs.append(service_view(service.previous_spec))
    return {address for spec in specs for address in named_in(spec, network_id)}


def reserved(state: ClusterState, network: Network) -> set[str]:
    """Return the fixed addresses that the allocator must not give to anything else.

    They include the addresses that a rollback would return to.
    """
    found = fixed.reserved(network.view.labels)
    for service in state.services_with_fixed_addresses(network.id):
        found |= claimed_by(service, network.id)
        if service.previous_spec:
            found |= named_in(service_view(service.previous_spec), network.id)
    return found


def holder(state: ClusterState, network: Network, address: str, service_id: str) -> str:
    """Describe what keeps the tasks of a service from having the address now, or return ""."""
    for task in (state.task_map_in(network.id) or {}).values():
        is_wanted = task.desired <= TaskState.RUNNING or task.is_resumable
        stays = is_wanted and task.status.state not in TERMINAL and task.source_id in state.services
        if stays and task.service_id != service_id and address in addresses_on(task, network.id):
            return f"a task of service {task.service_name}"
    for container in (state.standalones_in(network.id) or {}).values():
        if address in addresses_on(container, network.id):
            return f"container {container.name or container.id}"
    for service in (state.services_in(network.id) or {}).values():
        if any(vip.network_id == network.id and strip_prefix(vip.address) == address for vip in service.vips):
            return f"the virtual IP of service {service.name}"
    return ""


def obstacle(state: ClusterState, network: Network, address: str, service_id: str) -> str:
    """Like `holder`, but also count another service's claim to the address, even while it has no task."""
    for other in state.services_with_fixed_addresses(network.id):
        if other.id != service_id and address in claimed_by(other, network.id):
            return f"service {other.name}"
    return holder(state, network, address, service_id)


def addresses_on(item: Task | StandaloneContainer, network_id: str) -> Iterator[str]:
    """Yield its addresses on a network, without prefix lengths."""
    for attachment in item.networks:
        if attachment.network_id == network_id:
            yield from map(strip_prefix, attachment.addresses)
