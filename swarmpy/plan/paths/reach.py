"""Which tasks each node reaches while overlay paths are broken, and which services a task needs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Set
from typing import NamedTuple

from swarmpy.model.network.paths import BrokenPath
from swarmpy.plan.network import tables
from swarmpy.state.cluster_state import ClusterState

Reports = Mapping[str, tuple[BrokenPath, ...]]
"""By node ID."""
Lacks = dict[str, dict[str, set[str]]]
"""By service ID and node ID, the IDs of the services that its tasks there cannot use."""


class Reach(NamedTuple):
    """One overlay network."""

    is_ingress: bool
    backends: Mapping[str, Set[str]]
    """By service ID, the nodes with a serving task."""
    cut: Mapping[str, Set[str]]
    """By node ID, the nodes that it does not reach."""

    def reached(self, node_id: str, service_id: str) -> Set[str]:
        """Return the nodes with a serving task of the service that this node reaches."""
        return self.backends[service_id] - self.cut.get(node_id, set())


def by_network(state: ClusterState, reports: Reports) -> Iterator[Reach]:
    """Yield what the reported paths mean for each overlay."""
    for network in state.networks:
        if network.view.node_local:
            continue
        tasks = list(filter(tables.has_container, (state.task_map_in(network.id) or {}).values()))
        serving = tables.serving_tasks(state, tasks)
        backends = defaultdict[str, set[str]](set)
        for task in tasks:
            service = state.services.get(task.service_id)
            if task.id in serving and service and not service.view.is_job:
                backends[service.id].add(task.node_id)
        mtu = tables.mtu_of(state, network, tables.member_nodes(state, network, tasks))
        cut = defaultdict[str, set[str]](set)
        for key, paths in reports.items():
            for path in paths:
                if path.affects(encrypted=network.view.encrypted, mtu=mtu):
                    cut[key].add(path.peer)
                    cut[path.peer].add(key)
        yield Reach(network.view.ingress, backends, cut)
