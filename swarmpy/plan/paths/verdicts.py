"""Derives each node's `PathVerdict` from the broken paths that the nodes report.

Both ends of a broken path see the same fault, so only a comparison shows which side should serve. A node
loses traffic only if it reports a fault itself, and only to one that does better.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model.network.paths import BrokenPath, PathVerdict
from swarmpy.model.objects import Node, Service
from swarmpy.plan.lookup import needs
from swarmpy.plan.nodes import status
from swarmpy.plan.paths import sides
from swarmpy.plan.paths.reach import Lacks, Reach, Reports, by_network
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_TIERS = 4
"""The longest chain of services through which the lack of one is followed."""


def plan(now: int, state: ClusterState) -> Plan:
    """Store the verdicts that have changed."""
    nodes = [
        node
        for node in state.nodes.rows.values()
        if node.description.broken_paths or node.description.path_verdict
    ]
    if not nodes:
        return EMPTY_PLAN
    verdicts = _judge(state, _confirm(state, nodes))
    changes = []
    for node in sorted(nodes, key=lambda one: one.id):
        verdict = verdicts.get(node.id)
        stored = node.description.path_verdict
        if verdict is not None and verdict.leaving:
            stands = stored is not None and replace(stored, since=0) == verdict
            verdict = stored if stands else replace(verdict, since=now)
        if verdict != stored:
            description = replace(node.description, path_verdict=verdict)
            changes.append(Put(replace(node, description=description), "its overlay paths were judged"))
    return Plan(tuple(changes))


def _confirm(state: ClusterState, nodes: list[Node]) -> Reports:
    """Keep the paths whose far end is alive: it answers the reporter, or reports the same path."""
    reports = {node.id: node.description.broken_paths for node in nodes if status.is_reachable(node)}
    reported = {(key, one.peer, one.encrypted) for key, paths in reports.items() for one in paths}

    def is_confirmed(node_id: str, path: BrokenPath) -> bool:
        is_alive = path.peer_answers or (path.peer, node_id, path.encrypted) in reported
        return is_alive and path.peer != node_id and status.is_reachable(state.nodes.get(path.peer))

    kept = {key: tuple(one for one in paths if is_confirmed(key, one)) for key, paths in reports.items()}
    return {key: paths for key, paths in kept.items() if paths}


def _judge(state: ClusterState, reports: Reports) -> dict[str, PathVerdict]:
    if not reports:
        return {}
    networks = list(by_network(state, reports))
    pairs = {frozenset((key, one.peer)) for key, paths in reports.items() for one in paths}
    degree = Counter(key for pair in pairs for key in pair)
    avoided: Lacks = {}
    for _ in range(MAX_TIERS):
        previous = avoided
        avoided = {}
        for key, lacks in _lacks(networks, previous).items():
            if worse := _worse_replicas(state, state.services[key], lacks, degree) & reports.keys():
                avoided[key] = {node_id: lacks[node_id] for node_id in worse}
        if avoided == previous:
            break
    ingress = next((one for one in networks if one.is_ingress), Reach(True, {}, {}))
    unavailable = _worse_entries(state, ingress, avoided)
    losers = unavailable.union(*(nodes for key, nodes in avoided.items() if key in ingress.backends))
    findings = sides.find(state, networks, _lacks(networks, avoided), degree)

    def is_at_fault(node_id: str) -> bool:
        return any(one.peer not in losers and degree[node_id] >= degree[one.peer] for one in reports[node_id])

    return {
        node_id: PathVerdict(
            confirmed=paths,
            avoided=tuple(sorted(key for key, nodes in avoided.items() if node_id in nodes)),
            unavailable=node_id in unavailable,
            last_resort=node_id in losers or is_at_fault(node_id),
            stranded=tuple(sorted(findings[node_id].stranded)),
            unsuited=tuple(sorted(findings[node_id].unsuited)),
            leaving=tuple(sorted(findings[node_id].leaving)),
        )
        for node_id, paths in reports.items()
    }


def _lacks(networks: list[Reach], avoided: Lacks) -> Lacks:
    """Find what each service lacks on each of its nodes. Who reaches only avoided tasks shares their lack."""
    lacks: Lacks = {}
    for network in (one for one in networks if not one.is_ingress):
        missing = defaultdict[str, set[str]](set)
        for node_id in network.cut:
            for key in network.backends:
                reached = network.reached(node_id, key)
                if not reached:
                    missing[node_id].add(key)
                elif key in avoided and reached <= avoided[key].keys():
                    missing[node_id] |= set.intersection(*(avoided[key][one] for one in reached))
        for key, nodes in network.backends.items():
            for node_id in nodes:
                lacks.setdefault(key, {}).setdefault(node_id, set()).update(missing[node_id] - {key})
    return lacks


def _worse_replicas(
    state: ClusterState, service: Service, lacks: Mapping[str, set[str]], degree: Mapping[str, int]
) -> set[str]:
    """Return the nodes on which a service's tasks lack something that its best task has.

    Nobody knows which of its neighbours a service calls. The lack of one that it probably needs counts
    first, and any other never takes more than half of its nodes out.
    """
    needed = {one.id for one in needs.declared(state, service)}
    needed |= {
        key for key in set().union(*lacks.values()) if needs.probably_uses(service, state.services[key])
    }
    ranks = {key: (len(lacks[key] & needed), degree[key], len(lacks[key])) for key in sorted(lacks)}
    best = min(ranks, key=ranks.__getitem__)
    worse = {key for key in lacks if ranks[key] > ranks[best] and lacks[key] - lacks[best]}
    if 2 * len(worse) <= len(lacks):
        return worse
    return {key for key in worse if (lacks[key] - lacks[best]) & needed}


def _worse_entries(state: ClusterState, ingress: Reach, avoided: Lacks) -> set[str]:
    """Return the nodes that serve fewer sites than another one or, without routes, fewer published ports."""
    offered = [key for key in ingress.backends if state.services[key].view.routes] or list(ingress.backends)

    def failures(node_id: str) -> int:
        if node_id not in ingress.cut:
            return 0
        return sum(ingress.reached(node_id, key) <= avoided.get(key, {}).keys() for key in offered)

    entries = (one.id for one in state.nodes if status.is_reachable(one) and not status.is_draining(one))
    fewest = min(map(failures, entries), default=len(offered))
    return {node_id for node_id in ingress.cut if failures(node_id) > fewest}
