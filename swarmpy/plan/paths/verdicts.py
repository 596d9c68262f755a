"""Derives each node's `PathVerdict` from the broken paths that the nodes report.

Both ends of a broken path see the same fault, so only a comparison shows which side should serve. A node
loses traffic only if it reports a fault itself, and only to one that does better.
"""

from collections import Counter
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from swarmpy.model.network.paths import BrokenPath, PathVerdict
from swarmpy.model.objects import Node
from swarmpy.plan.nodes import status
from swarmpy.plan.paths import sides
from swarmpy.plan.paths.reach import Missing, Overlay, Replicas, Reports, missing_services, overlays
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_TIERS = 4
"""The longest chain of services through which a missing one is followed."""


def plan(now: int, state: ClusterState) -> Plan:
    """Store the verdicts that have changed."""
    nodes = [
        node
        for node in state.nodes.rows.values()
        if node.description.broken_paths or node.description.path_verdict
    ]
    reports = _confirm(state, nodes)
    verdicts = _judge(state, reports) if reports else {}
    changes = []
    for node in sorted(nodes, key=lambda one: one.id):
        verdict = verdicts.get(node.id)
        stored = node.description.path_verdict
        if verdict is not None and verdict.leaving:
            is_unchanged = stored is not None and replace(stored, since=0) == verdict
            verdict = stored if is_unchanged else replace(verdict, since=now)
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
    networks = list(overlays(state, reports))
    ingress = next((one for one in networks if one.is_ingress), Overlay(True, {}, {}))
    pairs = {frozenset((key, one.peer)) for key, paths in reports.items() for one in paths}
    broken = Counter(node_id for pair in pairs for node_id in pair)
    avoided = _avoided_replicas(state, networks, reports)
    unavailable = _worse_entry_nodes(state, ingress, avoided)
    losers = unavailable.union(*(nodes for key, nodes in avoided.items() if key in ingress.hosts))
    advice = sides.advise(state, networks, avoided, broken)

    def is_at_fault(node_id: str) -> bool:
        """Blame the end of a path that has more broken paths, unless the other end has lost its traffic."""
        return any(one.peer not in losers and broken[node_id] >= broken[one.peer] for one in reports[node_id])

    return {
        node_id: PathVerdict(
            confirmed=paths,
            avoided=tuple(sorted(key for key, nodes in avoided.items() if node_id in nodes)),
            unavailable=node_id in unavailable,
            last_resort=node_id in losers or is_at_fault(node_id),
            unreachable=tuple(sorted(advice[node_id].unreachable)),
            discouraged=tuple(sorted(advice[node_id].discouraged)),
            leaving=tuple(sorted(advice[node_id].leaving)),
        )
        for node_id, paths in reports.items()
    }


def _avoided_replicas(state: ClusterState, networks: Sequence[Overlay], reports: Reports) -> Replicas:
    """Return the replicas that get no traffic. Each round follows a missing service one tier further."""
    avoided: Replicas = {}
    for _ in range(MAX_TIERS):
        previous = avoided
        avoided = {
            service_id: {node_id: replicas[node_id] for node_id in _worse_replicas(replicas) & reports.keys()}
            for service_id, replicas in missing_services(state, networks, previous).items()
        }
        if avoided == previous:
            break
    return avoided


def _worse_replicas(replicas: Mapping[str, Missing]) -> set[str]:
    """Return the nodes whose replica is worse than some other.

    Declared services are compared first, then guessed ones, and then the rest. The first difference decides.
    If each replica has something that the other misses, neither is worse: a wrong choice would fail every
    request. Services that are neither declared nor guessed never take more than half of the replicas out.
    """
    distinct = set(replicas.values())

    def worse_by(levels: int) -> set[str]:
        # Tuples compare by their first difference, and `<` between sets means a proper subset.
        return {key for key, own in replicas.items() if any(one[:levels] < own[:levels] for one in distinct)}

    worse = worse_by(3)
    return worse if 2 * len(worse) <= len(replicas) else worse_by(2)


def _worse_entry_nodes(state: ClusterState, ingress: Overlay, avoided: Replicas) -> set[str]:
    """Return the nodes that serve fewer routed services than another or, without routes, published ones.

    Certain failures count before those that rest on a guess. A majority of the nodes is taken out only in
    favour of a node that serves all that they do.
    """
    offered = {key for key in ingress.hosts if state.services[key].view.routes} or ingress.hosts.keys()
    entries = [one.id for one in state.nodes if status.is_reachable(one) and not status.is_draining(one)]
    failing = {}
    ranks = {}
    for node_id in {*entries, *ingress.cut}:
        impaired = [one for one in ingress.impaired(node_id, avoided) if one.service_id in offered]
        failing[node_id] = {one.service_id for one in impaired}
        ranks[node_id] = (sum(one.is_unusable for one in impaired), len(impaired))
    best = min(entries, key=ranks.__getitem__, default="")
    worse = {node_id for node_id in ingress.cut if best and ranks[node_id] > ranks[best]}
    is_majority = 2 * len(worse.intersection(entries)) > len(entries)
    return {node_id for node_id in worse if not is_majority or failing[node_id] >= failing[best]}
