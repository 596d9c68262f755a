"""On which side of broken overlay paths a site can work, and which of its services must move there.

A site is a routed or published service with all that it needs. Its fixed services, which cannot move,
determine the side. If they are on opposite sides, only the declared ones count.
"""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import cache, partial

from swarmpy.model.objects import Service
from swarmpy.plan.lookup import needs
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.paths.reach import Overlay, Replicas, missing_services
from swarmpy.plan.rebalance import obstacles
from swarmpy.state.cluster_state import ClusterState


@dataclass(slots=True)
class Advice:
    """One node's fields of `PathVerdict` with the same names."""

    unreachable: set[tuple[str, str]] = field(default_factory=set)
    discouraged: set[str] = field(default_factory=set)
    leaving: set[str] = field(default_factory=set)


def advise(
    state: ClusterState, networks: Sequence[Overlay], avoided: Replicas, broken: Mapping[str, int]
) -> defaultdict[str, Advice]:
    """Return the advice by node ID. `broken` is the number of each node's broken paths."""
    advice = defaultdict[str, Advice](Advice)
    missing = missing_services(state, networks, avoided)
    sites = _sites(state)
    for root, members in sites.items():
        for node_id, service_id, absent in _cut_off(members, missing):
            if node_id not in avoided.get(service_id, ()):
                advice[node_id].unreachable.add((service_id, absent))
        # Two sites could pull a service that they share to opposite sides.
        shared = set[str]().union(*(others for key, others in sites.items() if key != root))
        movable = {key for key in members - shared if _can_move(state, state.services[key])}
        declared = {one.id for one in needs.closure(state.services[root], partial(needs.declared, state))}
        for site in (members, members & {root, *declared}):
            if len(site) > 1 and (side := _working_side(state, networks, site, movable, broken)):
                break
        else:
            continue
        for node_id in broken.keys() - side:
            advice[node_id].discouraged |= movable & site
        if any(_cut_off(site, missing)):
            for service_id in movable & site & missing.keys():
                if side.isdisjoint(missing[service_id]):
                    advice[min(missing[service_id])].leaving.add(service_id)
    return advice


def _sites(state: ClusterState) -> dict[str, set[str]]:
    """Return the service IDs of each site by its routed or published service. No site is part of another."""
    needed = cache(lambda service_id: needs.needed(state, state.services[service_id]))
    sites: dict[str, set[str]] = {}
    for root in sorted(one.id for one in state.services if one.view.routes or one.view.ports):
        members = {root, *(one.id for one in needs.closure(state.services[root], lambda one: needed(one.id)))}
        if len(members) > 1 and not any(root in others for others in sites.values()):
            sites = {key: others for key, others in sites.items() if key not in members} | {root: members}
    return sites


def _cut_off(site: Set[str], missing: Replicas) -> Iterator[tuple[str, str, str]]:
    """Yield (node, service, missing service) for each service of which no replica has all that it needs."""
    for service_id in site & missing.keys():
        if all(one.needed & site for one in missing[service_id].values()):
            for node_id, one in missing[service_id].items():
                yield node_id, service_id, min(one.declared & site or one.needed & site)


def _can_move(state: ClusterState, service: Service) -> bool:
    """Return whether a task can be replaced on another node without leaving anything behind."""
    if obstacles.wrong_mode(service) or obstacles.opted_out(service):
        return False
    if any(task.status.image_volumes for task in state.tasks_of(service.id)):
        return False
    return not obstacles.tied_to_nodes(state, service)


def _working_side(
    state: ClusterState,
    networks: Sequence[Overlay],
    site: Set[str],
    movable: Set[str],
    broken: Mapping[str, int],
) -> set[str]:
    """Return nodes that reach each other and the site's fixed services. Moving tasks does not change them."""
    own = [one for one in networks if not one.is_ingress and site & one.hosts.keys()]
    fixed = site - movable
    side: set[str] = set()
    usable = (node.id for node in state.nodes if is_usable(node))
    for node_id in sorted(usable, key=lambda key: (broken.get(key, 0), key)):
        has_all = all(one.reached(node_id, key) for one in own for key in one.hosts.keys() & fixed)
        if has_all and all(side.isdisjoint(one.cut.get(node_id, ())) for one in own):
            side.add(node_id)
    return side
