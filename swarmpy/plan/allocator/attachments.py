"""Attachments: which networks a service and its tasks ask for in their specs.

What belongs here: reading specs against the networks that exist. What does not: addresses
(plan/allocator/addresses.py).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

from swarmpy.model.objects import Network, Service, Task
from swarmpy.model.specs import EndpointSpec, NetworkAttachment, endpoint_view, template_view
from swarmpy.state.snapshot import ClusterState

PREDEFINED = frozenset({"bridge", "host", "none"})
"""Networks that every Engine has by itself: not the cluster's business."""
SERVICE_PREDEFINED = frozenset({"bridge", "host"})
"""Those of them that a service can ask for."""


@dataclass(frozen=True, slots=True)
class NetworkSummary:
    """What matters of the networks to who waits for a node: ids, that of the ingress network "" for none."""

    ingress: str = ""
    encrypted: frozenset[str] = frozenset()
    node_local: frozenset[str] = frozenset()


def summarize_networks(state: ClusterState) -> NetworkSummary:
    """The networks that exist."""
    ingress = state.ingress_network()
    encrypted = frozenset(row.id for row in state.networks.rows.values() if row.view.encrypted)
    node_local = frozenset(row.id for row in state.networks.rows.values() if row.view.node_local)
    return NetworkSummary(ingress.id if ingress is not None else "", encrypted, node_local)


def uses_ingress(endpoint: EndpointSpec) -> bool:
    """Whether a port is published through the routing mesh."""
    return any(port.publish_mode != "host" for port in endpoint.ports)


def cluster_attachments(attachments: tuple[NetworkAttachment, ...]) -> list[NetworkAttachment]:
    """The attachments that are the cluster's."""
    return [attachment for attachment in attachments if attachment.target not in PREDEFINED]


def vip_networks(service: Service, ingress: Network | None) -> list[str]:
    """Ids of the networks in which the service has a virtual address, the ingress network last; none with
    dnsrr."""
    view = service.view
    endpoint = view.endpoint_spec or EndpointSpec()
    if endpoint.mode == "dnsrr":
        return []
    network_ids = [attachment.target for attachment in cluster_attachments(view.task_template.networks)]
    if ingress is not None and uses_ingress(endpoint):
        network_ids.append(ingress.id)
    return network_ids


def task_attachments(task: Task, ingress: Network | None) -> list[NetworkAttachment]:
    """The networks in which the task has an address, the ingress network last."""
    attachments = cluster_attachments(task.view.networks)
    if ingress is not None and uses_ingress(endpoint_view(task.endpoint)):
        attachments.append(NetworkAttachment(target=ingress.id))
    return attachments


def is_allocated(task: Task, network_ids: tuple[str, ...]) -> bool:
    """Whether the task is in all its networks (`targets`), so that a node may take it."""
    return (
        tuple(network.network_id for network in task.networks) == network_ids
        if task.networks
        else not network_ids
    )


@lru_cache(maxsize=20_000)
def task_network_ids(template: str, endpoint: str, ingress: str) -> tuple[str, ...]:
    """Ids of the networks of `of_task`, by the texts that they depend on. `ingress`: the id of that network,
    "" for none."""
    network_ids = tuple(
        attachment.target for attachment in cluster_attachments(template_view(template).networks)
    )
    return (*network_ids, ingress) if ingress and uses_ingress(endpoint_view(endpoint)) else network_ids
