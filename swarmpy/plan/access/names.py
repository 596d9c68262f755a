"""The DNS names that a stack may not claim on a network that it shares with others.

A container's queries are answered from all of its networks. A name on a shared network can therefore divert a
neighbour from a service on any other of that neighbour's networks, or from a host outside the cluster.
"""

from collections.abc import Iterator
from contextlib import suppress

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.network.tables import compose_name
from swarmpy.model.objects import Network
from swarmpy.model.specs import ServiceSpec
from swarmpy.model.specs.task import NetworkAttachment
from swarmpy.plan.access.ownership import Owner, known_stacks, name_pattern, specs_of, stack_of
from swarmpy.plan.network.tables import build_table
from swarmpy.plan.template import NodeContext, TemplateContext, expand_hostname
from swarmpy.state.cluster_state import ClusterState

MIN_SLOTS = 100
"""A name with a slot number is reserved for at least this many slots, since its service may be scaled."""
_UNKNOWN_ID = "0" * 25
"""Stands for a random ID, which nobody can claim in advance."""


def contested(
    owner: Owner, spec: ServiceSpec, network: Network, attachment: NetworkAttachment
) -> Iterator[str]:
    """Yield the service's DNS names on `network` that could divert other services' clients.

    A hostname template is yielded as a pattern that ends with *.
    """
    visible = _networks_of_neighbours(owner, network)
    if not visible and stack_of(network) == owner.stack:
        return
    taken = {name.lower() for name in _names_of_others(owner, visible | {network.id})}
    prefixes = tuple(f"{stack.lower()}_" for stack in known_stacks(owner.state) - {owner.stack})

    def diverts(name: str) -> bool:
        foreign = name.lower().startswith(prefixes) and not owner.owns_name(name)
        return "." in name or name.lower() in taken or foreign

    yield from filter(diverts, (spec.name, *attachment.aliases))
    pattern = name_pattern(spec.task_template.container.hostname, spec.name)
    if pattern is None:
        yield "*"
    elif any(map(diverts, _hostnames(owner.state, spec))):
        yield "".join(pattern.partition("*")[:2])


def is_taken(state: ClusterState, stack: str, network: Network, name: str) -> bool:
    """Return whether a neighbour on `network` already finds something outside the stack by that name."""
    owner = Owner(state, stack)
    visible = _networks_of_neighbours(owner, network)
    return bool(visible) and name.lower() in map(str.lower, _names_of_others(owner, visible))


def _networks_of_neighbours(owner: Owner, network: Network) -> set[str]:
    """Return the IDs of all networks of the other stacks' services and of the containers on `network`."""
    state = owner.state
    own = {service.id for service in owner.own_services}
    specs = (spec for service in owner.other_services for spec in specs_of(service))
    groups = [{item.target for item in spec.task_template.networks} for spec in specs]
    tasks = (state.task_map_in(network.id) or {}).values()
    groups += (
        {item.network_id for item in task.networks}
        for task in tasks
        if task.service_id in state.services and task.service_id not in own
    )
    standalones = (state.standalones_in(network.id) or {}).values()
    groups += ({item.network_id for item in one.networks} for one in standalones)
    return {key for group in groups if network.id in group for key in group}


def _names_of_others(owner: Owner, network_ids: set[str]) -> Iterator[str]:
    """Yield the names that others have on these networks, or will have once their tasks run."""
    state = owner.state
    own = {service.id for service in owner.own_services}
    for spec in (spec for service in owner.other_services for spec in specs_of(service)):
        yield spec.name
        for attachment in spec.task_template.networks:
            if attachment.target in network_ids:
                yield from (*attachment.aliases, *_hostnames(state, spec), *_compose_names(spec))
    for network in filter(None, map(state.networks.get, network_ids)):
        if network.view.node_local:
            continue
        for endpoint in build_table(state, network).endpoints:
            if endpoint.service_id not in own and (
                not endpoint.service_id or endpoint.service_id in state.services
            ):
                yield from (endpoint.id, endpoint.name, endpoint.hostname, *endpoint.aliases)


def _compose_names(spec: ServiceSpec) -> Iterator[str]:
    if stack := spec.labels.get(NAMESPACE_LABEL):
        yield from (compose_name(stack, spec.name, str(slot)) for slot in _slots(spec))


def _slots(spec: ServiceSpec) -> range:
    count = (spec.mode.replicated and spec.mode.replicated.replicas) or 0
    return range(1, max(count, MIN_SLOTS) + 1)


def _hostnames(state: ClusterState, spec: ServiceSpec) -> Iterator[str]:
    """Yield what the configured hostname can expand to, except for the task's name and random IDs."""
    template = spec.task_template.container.hostname
    if "{{" not in template:
        yield from filter(None, [template])
        return
    slots = [str(slot) for slot in _slots(spec)] if "Slot" in template else ["1"]
    nodes = list(state.nodes)
    if "Node" not in template:
        nodes = nodes[:1]
    for node in nodes:
        about = NodeContext(node.id, node.hostname, node.description.os, node.description.architecture)
        for slot in (*slots, node.id):
            task_name = f"{spec.name}.{slot}.{_UNKNOWN_ID}"
            context = TemplateContext(
                _UNKNOWN_ID, spec.name, _UNKNOWN_ID, task_name, slot, about, spec.labels
            )
            with suppress(TemplateError):
                name = expand_hostname(template, context)
                if name != task_name and ("." in name or _UNKNOWN_ID not in name):
                    yield name
