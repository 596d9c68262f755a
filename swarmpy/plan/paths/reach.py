"""Which services each replica cannot use while overlay paths are broken."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.objects import Service
from swarmpy.plan.lookup import needs
from swarmpy.plan.network import tables
from swarmpy.state.cluster_state import ClusterState


class Missing(NamedTuple):
    """The IDs of the services that a replica cannot use. Each set includes the one before it."""

    declared: frozenset[str]
    needed: frozenset[str]
    """The services that this one declares or probably uses."""
    all: frozenset[str]


Reports = Mapping[str, tuple[BrokenPath, ...]]
"""By node ID."""
Replicas = Mapping[str, Mapping[str, Missing]]
"""By service ID, and then by node ID. A service's tasks on one node count as one replica."""


class Impaired(NamedTuple):
    """A service of which a node reaches only avoided replicas, or none."""

    service_id: str
    reached: list[Missing]

    @property
    def is_unusable(self) -> bool:
        """Whether calls to it fail for certain, and not only by a guess."""
        return all(replica.declared for replica in self.reached)


class Overlay(NamedTuple):
    """One overlay network."""

    is_ingress: bool
    hosts: Mapping[str, Set[str]]
    """By service ID, the nodes with a serving task."""
    cut: Mapping[str, Set[str]]
    """By node ID, the nodes that it does not reach."""

    def reached(self, node_id: str, service_id: str) -> Set[str]:
        """Return the service's hosts that this node reaches."""
        return self.hosts[service_id] - self.cut.get(node_id, set())

    def impaired(self, node_id: str, avoided: Replicas) -> list[Impaired]:
        """Return the services that are impaired on this node."""
        found = []
        for service_id in self.hosts:
            reached = self.reached(node_id, service_id)
            if reached <= avoided.get(service_id, {}).keys():
                found.append(Impaired(service_id, [avoided[service_id][host] for host in reached]))
        return found


def overlays(state: ClusterState, reports: Reports) -> Iterator[Overlay]:
    """Yield each overlay network with the reported paths that affect it."""
    for network in (one for one in state.networks if not one.view.node_local):
        tasks = list(filter(tables.has_container, (state.task_map_in(network.id) or {}).values()))
        serving = tables.serving_tasks(state, tasks)
        hosts = defaultdict[str, set[str]](set)
        for task in tasks:
            service = state.services.get(task.service_id)
            if task.id in serving and service and not service.view.is_job:
                hosts[service.id].add(task.node_id)
        mtu = tables.mtu_of(state, network, tables.member_nodes(state, network, tasks))
        cut = defaultdict[str, set[str]](set)
        for node_id, paths in reports.items():
            for path in paths:
                if path.affects(encrypted=network.view.encrypted, mtu=mtu):
                    cut[node_id].add(path.peer)
                    cut[path.peer].add(node_id)
        yield Overlay(network.view.ingress, hosts, cut)


def missing_services(state: ClusterState, networks: Sequence[Overlay], avoided: Replicas) -> Replicas:
    """Return what each replica cannot use."""
    impaired = defaultdict[str, dict[str, list[Impaired]]](dict)
    for network in (one for one in networks if not one.is_ingress):
        by_node = {node_id: network.impaired(node_id, avoided) for node_id in network.cut}
        for service_id, hosts in network.hosts.items():
            for node_id in hosts:
                impaired[service_id].setdefault(node_id, []).extend(by_node.get(node_id, ()))
    return {
        key: {node_id: _missing(state, state.services[key], found) for node_id, found in replicas.items()}
        for key, replicas in impaired.items()
    }


def _missing(state: ClusterState, service: Service, impaired: Sequence[Impaired]) -> Missing:
    """A replica may also fail for lack of whatever the avoided replicas that it calls all miss."""
    unusable = {one.service_id for one in impaired if one.is_unusable}
    indirect = (frozenset.intersection(*(far.all for far in one.reached)) for one in impaired if one.reached)
    absent = frozenset(unusable).union(*indirect) - {service.id}
    declared = frozenset(one.id for one in needs.declared(state, service) if one.id in unusable)
    guessed = {key for key in absent if needs.probably_uses(service, state.services[key])}
    return Missing(declared, declared | guessed, absent)
