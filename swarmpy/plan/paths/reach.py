"""Which services each replica cannot use while overlay paths are broken."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from swarmpy.model.network.paths import BrokenPath
from swarmpy.plan.lookup import needs
from swarmpy.plan.network import tables
from swarmpy.state.cluster_state import ClusterState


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

    def impaired(self, node_id: str, avoided: Replicas) -> Iterator[tuple[str, list[Missing]]]:
        """Yield each service of which this node reaches only avoided replicas or none, with the replicas."""
        if node_id not in self.cut:
            return
        for service_id in self.hosts:
            reached = self.reached(node_id, service_id)
            if reached <= avoided.get(service_id, {}).keys():
                yield service_id, [avoided[service_id][host] for host in reached]


class Missing(NamedTuple):
    """The IDs of the services that a replica cannot use. Each set includes the one before it."""

    declared: frozenset[str]
    needed: frozenset[str]
    """Those that it declares or probably uses."""
    all: frozenset[str]


Reports = Mapping[str, tuple[BrokenPath, ...]]
"""By node ID."""
Replicas = Mapping[str, Mapping[str, Missing]]
"""By service ID, and then by node ID. A service's tasks on one node count as one replica."""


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


def is_unusable(reached: Iterable[Missing]) -> bool:
    """Return whether no guess is needed to tell that these replicas of a service fail, or there are none."""
    return all(replica.declared for replica in reached)


def missing_services(state: ClusterState, networks: Sequence[Overlay], avoided: Replicas) -> Replicas:
    """Return what each replica cannot use, either directly or through the avoided replicas that it calls."""
    direct = defaultdict[tuple[str, str], set[str]](set)
    indirect = defaultdict[tuple[str, str], set[str]](set)
    for network in (one for one in networks if not one.is_ingress):
        impaired = {node_id: list(network.impaired(node_id, avoided)) for node_id in network.cut}
        for service_id, hosts in network.hosts.items():
            for node_id in hosts:
                others = [(key, reached) for key, reached in impaired.get(node_id, ()) if key != service_id]
                direct[service_id, node_id].update(key for key, reached in others if is_unusable(reached))
                for reached in (replicas for _, replicas in others if replicas):
                    indirect[service_id, node_id] |= frozenset.intersection(*(one.all for one in reached))
    found = defaultdict[str, dict[str, Missing]](dict)
    for (service_id, node_id), unusable in direct.items():
        beyond = indirect[service_id, node_id] - {service_id}
        found[service_id][node_id] = _classify(state, service_id, unusable, beyond)
    return found


def _classify(state: ClusterState, service_id: str, direct: Set[str], indirect: Set[str]) -> Missing:
    service = state.services[service_id]
    declared = frozenset(one.id for one in needs.declared(state, service) if one.id in direct)
    guessed = {key for key in direct | indirect if needs.probably_uses(service, state.services[key])}
    return Missing(declared, declared | guessed, frozenset(direct | indirect))
