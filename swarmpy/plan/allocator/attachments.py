"""The networks that a service and its tasks are attached to, derived from their specs."""

from dataclasses import dataclass
from functools import lru_cache

from swarmpy.model.objects import Network, Service, Task
from swarmpy.model.specs import EndpointSpec, NetworkAttachment, endpoint_view, template_view
from swarmpy.state.cluster_state import ClusterState

PREDEFINED = frozenset({"bridge", "host", "none"})
"""Networks built into every Engine, which the cluster does not manage."""


@dataclass(frozen=True, slots=True)
class NetworkSummary:
    """The network IDs that affect scheduling. `ingress` is "" if there is no ingress network."""

    ingress: str = ""
    encrypted: frozenset[str] = frozenset()


def summarize_networks(state: ClusterState) -> NetworkSummary:
    """Summarize the existing networks for the scheduler."""
    ingress = state.ingress_network()
    encrypted = frozenset(row.id for row in state.networks.rows.values() if row.view.encrypted)
    return NetworkSummary(ingress.id if ingress is not None else "", encrypted)


def uses_ingress(endpoint: EndpointSpec) -> bool:
    """Return whether any port is published through the routing mesh."""
    return any(port.publish_mode != "host" for port in endpoint.ports)


def _joins_ingress(endpoint: str) -> bool:
    view = endpoint_view(endpoint)
    return view.routed or uses_ingress(view)


def cluster_attachments(attachments: tuple[NetworkAttachment, ...]) -> list[NetworkAttachment]:
    """Return the attachments to cluster-managed networks."""
    return [attachment for attachment in attachments if attachment.target not in PREDEFINED]


def vip_networks(service: Service, ingress: Network | None) -> list[str]:
    """Return the IDs of the networks on which the service needs a VIP, ingress last; none in dnsrr mode."""
    view = service.view
    endpoint = view.endpoint_spec or EndpointSpec()
    if endpoint.mode == "dnsrr":
        return []
    network_ids = [attachment.target for attachment in cluster_attachments(view.task_template.networks)]
    if ingress is not None and uses_ingress(endpoint):
        network_ids.append(ingress.id)
    return network_ids


def task_attachments(task: Task, ingress: Network | None) -> list[NetworkAttachment]:
    """Return the attachments for which the task needs an address, ingress last."""
    attachments = cluster_attachments(task.view.networks)
    if ingress is not None and _joins_ingress(task.endpoint):
        attachments.append(NetworkAttachment(target=ingress.id))
    return attachments


def is_allocated(task: Task, network_ids: tuple[str, ...]) -> bool:
    """Return whether the task is attached to all of `network_ids` and can therefore be scheduled."""
    return (
        tuple(network.network_id for network in task.networks) == network_ids
        if task.networks
        else not network_ids
    )


@lru_cache(maxsize=20_000)
def task_network_ids(template: str, endpoint: str, ingress: str) -> tuple[str, ...]:
    """Return the network IDs of `task_attachments`, cached by spec text. `ingress` is that network's ID, or
    "".
    """
    network_ids = tuple(
        attachment.target for attachment in cluster_attachments(template_view(template).networks)
    )
    return (*network_ids, ingress) if ingress and _joins_ingress(endpoint) else network_ids
