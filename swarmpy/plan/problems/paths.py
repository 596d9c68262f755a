"""The problems of broken overlay paths. One faulty node makes one problem, however many nodes report it."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.network.tables import PROBE_PORT
from swarmpy.model.objects import Node
from swarmpy.model.text import first_few
from swarmpy.plan.network import diagnostics
from swarmpy.plan.nodes.status import tunnel_problem
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.state.cluster_state import ClusterState

MAX_PROBLEMS = 3
"""With more faulty nodes than this, the cause is a shared one."""
MAX_NAMES = 5


def confirmed_paths(node: Node) -> tuple[BrokenPath, ...]:
    """Return the node's broken paths to nodes that are alive."""
    verdict = node.description.path_verdict
    return verdict.confirmed if verdict else ()


def path_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for the node with the most broken paths, and so on for the paths that remain."""
    state = facts.state
    remaining = [
        ({node.id, path.peer}, path)
        for node in state.nodes
        for path in confirmed_paths(node)
        if path.peer in state.nodes and not (tunnel_problem(node) or tunnel_problem(state.nodes[path.peer]))
    ]
    for number in range(1, MAX_PROBLEMS + 1):
        if not remaining:
            return
        counts = Counter(key for ends, _ in remaining for key in ends)
        node = state.nodes[max(sorted(counts), key=counts.__getitem__)]
        paths = [path for ends, path in remaining if node.id in ends]
        involved = {key for ends, _ in remaining if node.id in ends for key in ends}
        remaining = [(ends, path) for ends, path in remaining if node.id not in ends]
        effects = list(_effects(state, involved))
        parts = [f"{loss(paths)} between {node.hostname} and {names(state, involved - {node.id})}", *effects]
        if remaining and number == MAX_PROBLEMS:
            parts.append("further paths are broken too, which 'swarmpy net doctor' lists")
        yield Problem(
            kind="network-path",
            subject=node.id,
            name=node.hostname,
            severity="critical" if effects else "warning",
            label="Broken network path",
            detail="; ".join(parts),
            fix=remedy(state, node, involved, paths),
            link=f"nodes/{node.id}",
            node_id=node.id,
        )


def names(state: ClusterState, node_ids: Iterable[str]) -> str:
    """Return the first few hostnames of the nodes."""
    found = sorted({state.nodes[key].hostname if key in state.nodes else key for key in node_ids})
    return first_few(found, MAX_NAMES)


def loss(paths: Collection[BrokenPath]) -> str:
    """Say what is lost on these paths."""
    if all(path.size for path in paths):
        return f"overlay packets of {min(path.size for path in paths)} bytes are lost"
    if all(path.encrypted for path in paths):
        return "encrypted overlay traffic is lost"
    return "overlay traffic is lost"


def _effects(state: ClusterState, node_ids: Collection[str]) -> Iterator[str]:
    verdicts = {key: state.nodes[key].description.path_verdict for key in node_ids}
    unreachable = {pair for one in verdicts.values() if one for pair in one.unreachable}
    for key, needed in sorted(unreachable)[:MAX_NAMES]:
        if key in state.services and needed in state.services:
            yield f"{state.services[key].name} cannot reach {state.services[needed].name}"
    if unavailable := [key for key, one in verdicts.items() if one and one.unavailable]:
        yield f"visitors are sent away from {names(state, unavailable)}"
    if avoided := [key for key, one in verdicts.items() if one and one.avoided]:
        yield f"replicas on {names(state, avoided)} cannot reach a service, so their siblings are preferred"


def remedy(state: ClusterState, node: Node, involved: Collection[str], paths: Collection[BrokenPath]) -> str:
    """Say what to change so that the node's paths to the `involved` nodes work."""
    if node.tunnel_address:
        return diagnostics.TUNNEL_HINT
    if any(diagnostics.is_behind_nat(state.nodes[key], state.nodes[key].host_usage) for key in involved):
        return diagnostics.NAT_HINT
    if all(path.size for path in paths):
        return "raise the MTU of the path between these nodes, or lower that of their interfaces to match it"
    port = state.cluster.data_path_port if state.cluster else 4789
    kinds = {"ESP (IP protocol 50)" if path.encrypted else f"UDP port {port} (VXLAN)" for path in paths}
    allow = f"allow {' and '.join(sorted(kinds))} between these nodes, in both directions"
    if any(path.peer_answers for path in paths):
        return f"{allow}; if no firewall drops it, turn off the interface's transmit checksum offload"
    return f"{allow}, and check their routes and UDP port {PROBE_PORT}"
