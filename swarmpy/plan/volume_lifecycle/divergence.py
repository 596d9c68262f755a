"""Volumes with diverged copies: several nodes have data that was written under one name, and no user has
chosen among them or asked for separate copies.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import NONE, REQUIRED
from swarmpy.model.objects import Service, Volume, VolumeUser
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import affinity_of, shared_by, spreads_on_purpose, stays_at_one
from swarmpy.plan.volumes.mounts import is_local, mounts_volume
from swarmpy.plan.volumes.shared import can_meet
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Divergence:
    """The diverged copies of a volume, and the services that have written to them."""

    name: str
    node_ids: frozenset[str]
    services: tuple[Service, ...]


def divergences(state: ClusterState) -> Iterator[Divergence]:
    """Yield the volumes with diverged copies, by name."""
    for name in sorted({volume.name for volume in state.volumes}):
        nodes = _nodes_by_service(state, name)
        affected = {key for key, node_ids in nodes.items() if len(node_ids) > 1}
        for one, other in combinations(nodes, 2):
            if nodes[one] != nodes[other] and _expect_one_copy(state, name, one, other):
                affected |= {one, other}
        if affected:
            services = sorted((state.services[key] for key in affected), key=lambda item: item.name)
            yield Divergence(name, frozenset().union(*(nodes[key] for key in affected)), tuple(services))


def _nodes_by_service(state: ClusterState, name: str) -> dict[str, set[str]]:
    """Return the IDs of the nodes that have each service's data, by service ID."""
    nodes: dict[str, set[str]] = {}
    copies = state.volumes_named(name)
    if len(copies) <= 1:
        return {}
    for volume in copies:
        for user in _writers(state, volume):
            service = state.service_named(user.service)
            if service is None or not user.slot or _wants_separate_copies(state, service, name):
                continue
            task = new_task(state.at, state, service, user.slot, origin="volume")
            is_scratch = any(one.source == name and one.is_scratch for one in data.classify(state, task))
            if mounts_volume(state, task, volume) and not is_scratch:
                nodes.setdefault(service.id, set()).add(volume.node_id)
    return nodes


def _writers(state: ClusterState, volume: Volume) -> tuple[VolumeUser, ...]:
    """Return the slots that have written to this copy of a local volume.

    Slots that have left the copy count until a user has chosen another copy.
    """
    if volume.unwritten or volume.moved_to or not is_local(volume):
        return ()
    return volume.users or (() if volume.dismissed else volume.left_by)


def _wants_separate_copies(state: ClusterState, service: Service, name: str) -> bool:
    if (strength := affinity_of(state, service)) == NONE:
        return True
    if stays_at_one(service) or name in shared_by(state.services):
        return False
    return strength == REQUIRED or (spreads_on_purpose(service.view) and not service.view.routes)


def _expect_one_copy(state: ClusterState, name: str, one_id: str, other_id: str) -> bool:
    """Return whether two services that mount the volume are meant to see the same data.

    Outside a stack, two services may use one name for unrelated data.
    """
    one = state.services[one_id]
    other = state.services[other_id]
    stack = one.view.labels.get(NAMESPACE_LABEL)
    in_one_stack = stack is not None and stack == other.view.labels.get(NAMESPACE_LABEL)
    return (in_one_stack or name in shared_by(state.services)) and can_meet(state, one, other)
