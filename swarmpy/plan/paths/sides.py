"""On which side of broken overlay paths a site can work, and which of its services must move there.

A site is a routed or published service with all that it probably needs. Those of its services that cannot
move, such as a database, determine the side.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import cache

from swarmpy.model.objects import Service
from swarmpy.plan.lookup import needs
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.paths.reach import Lacks, Reach
from swarmpy.plan.rebalance import obstacles
from swarmpy.state.cluster_state import ClusterState


@dataclass(slots=True)
class Findings:
    """One node's fields of `PathVerdict` with the same names."""

    stranded: set[tuple[str, str]] = field(default_factory=set)
    unsuited: set[str] = field(default_factory=set)
    leaving: set[str] = field(default_factory=set)


def find(
    state: ClusterState, networks: Sequence[Reach], lacks: Lacks, degree: Mapping[str, int]
) -> defaultdict[str, Findings]:
    """Return the findings by node ID. `degree` is the number of each node's broken paths."""
    findings = defaultdict[str, Findings](Findings)
    sites = _sites(state)
    for root, members in sites.items():
        stranded = list(_stranded(state, members, lacks))
        for node_id, pair in stranded:
            findings[node_id].stranded.add(pair)
        # Two sites could pull a service that they share to opposite sides.
        shared = set[str]().union(*(others for key, others in sites.items() if key != root))
        movable = {key for key in members - shared if _can_move(state, state.services[key])}
        own = [one for one in networks if not one.is_ingress and members & one.backends.keys()]
        side = _working_side(state, own, members - movable, degree)
        if not side:
            continue
        for node_id in degree.keys() - side:
            findings[node_id].unsuited |= movable
        for key in movable:
            hosts = lacks.get(key, {}).keys()
            if stranded and hosts and side.isdisjoint(hosts):
                findings[min(hosts)].leaving.add(key)
    return findings


def _sites(state: ClusterState) -> dict[str, set[str]]:
    """Return the service IDs of each site with several, by its entry. No site is part of another."""

    @cache
    def needed(key: str) -> set[str]:
        return {one.id for one in needs.needed(state, state.services[key])}

    sites: dict[str, set[str]] = {}
    for root in sorted(one.id for one in state.services if one.view.routes or one.view.ports):
        members = set[str]()
        added = {root}
        while added:
            members |= added
            added = set[str]().union(*map(needed, added)) - members
        if len(members) > 1 and not any(root in others for others in sites.values()):
            sites = {key: others for key, others in sites.items() if key not in members} | {root: members}
    return sites


def _stranded(state: ClusterState, members: Set[str], lacks: Lacks) -> Iterator[tuple[str, tuple[str, str]]]:
    """Yield (node, (service, what it lacks there)) for the services of which no task has all it needs."""
    for key in members & lacks.keys():
        needed = _requirements(state, key, members)
        if all(missing & needed for missing in lacks[key].values()):
            for node_id, missing in lacks[key].items():
                yield node_id, (key, min(missing & needed))


def _requirements(state: ClusterState, key: str, members: Set[str]) -> set[str]:
    service = state.services[key]
    guessed = {other for other in members if needs.probably_uses(service, state.services[other])}
    return guessed | {one.id for one in needs.declared(state, service) if one.id in members}


def _can_move(state: ClusterState, service: Service) -> bool:
    """Return whether a task can be replaced on another node without leaving anything behind."""
    if obstacles.wrong_mode(service) or obstacles.opted_out(service):
        return False
    if any(task.status.image_volumes for task in state.tasks_of(service.id)):
        return False
    return not obstacles.tied_to_nodes(state, service)


def _working_side(
    state: ClusterState, networks: Sequence[Reach], fixed: Set[str], degree: Mapping[str, int]
) -> set[str]:
    """Return nodes that reach each other and the `fixed` services. Moving tasks does not change them."""
    side: set[str] = set()
    usable = (node.id for node in state.nodes if is_usable(node))
    for node_id in sorted(usable, key=lambda key: (degree.get(key, 0), key)):
        has_all = all(one.reached(node_id, key) for one in networks for key in one.backends.keys() & fixed)
        if has_all and all(side.isdisjoint(one.cut.get(node_id, ())) for one in networks):
            side.add(node_id)
    return side
