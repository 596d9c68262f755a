"""Attachments: which networks a service and its tasks ask for in their specs.

What belongs here: reading specs against the networks that exist. What does not: addresses
(plan/allocator/addresses.py).
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import lru_cache

from swarmpy.model.objects import Network, Service, Task
from swarmpy.model.specs import EndpointSpec, NetworkAttachment, endpoint_view, template_view
from swarmpy.state.snapshot import Snapshot

PREDEFINED = frozenset({"bridge", "host", "none"})
"""Networks that every Engine has by itself: not the cluster's business."""
USABLE = frozenset({"bridge", "host"})
"""Those of them that a service can ask for."""


@dataclass(frozen=True, slots=True)
class Networks:
    """What matters of the networks to who waits for a node: ids, that of the ingress network "" for none."""

    ingress: str = ""
    encrypted: frozenset[str] = frozenset()
    node_local: frozenset[str] = frozenset()


def networks_of(world: Snapshot) -> Networks:
    """The networks that exist."""
    ingress = world.ingress_network()
    encrypted = frozenset(one.id for one in world.networks.rows.values() if one.view.encrypted)
    node_local = frozenset(one.id for one in world.networks.rows.values() if one.view.node_local)
    return Networks(ingress.id if ingress is not None else "", encrypted, node_local)


def meshed(endpoint: EndpointSpec) -> bool:
    """Whether a port is published through the routing mesh."""
    return any(port.publish_mode != "host" for port in endpoint.ports)


def named(attachments: tuple[NetworkAttachment, ...]) -> list[NetworkAttachment]:
    """The attachments that are the cluster's."""
    return [one for one in attachments if one.target not in PREDEFINED]


def of_service(service: Service, ingress: Network | None) -> list[str]:
    """Ids of the networks in which the service has a virtual address, the ingress network last; none with
    dnsrr."""
    view = service.view
    endpoint = view.endpoint_spec or EndpointSpec()
    if endpoint.mode == "dnsrr":
        return []
    targets = [one.target for one in named(view.task_template.networks)]
    if ingress is not None and meshed(endpoint):
        targets.append(ingress.id)
    return targets


def of_task(task: Task, ingress: Network | None) -> list[NetworkAttachment]:
    """The networks in which the task has an address, the ingress network last."""
    wanted = named(task.view.networks)
    if ingress is not None and meshed(endpoint_view(task.endpoint)):
        wanted.append(NetworkAttachment(target=ingress.id))
    return wanted


def settled(task: Task, wanted: tuple[str, ...]) -> bool:
    """Whether the task is in all its networks (`targets`), so that a node may take it."""
    return tuple(one.network_id for one in task.networks) == wanted if task.networks else not wanted


@lru_cache(maxsize=20_000)
def targets(template: str, endpoint: str, ingress: str) -> tuple[str, ...]:
    """Ids of the networks of `of_task`, by the texts that they depend on. `ingress`: the id of that network,
    "" for none."""
    own = tuple(one.target for one in named(template_view(template).networks))
    return (*own, ingress) if ingress and meshed(endpoint_view(endpoint)) else own
