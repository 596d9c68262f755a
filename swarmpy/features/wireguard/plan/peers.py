"""What `net peers` and `net doctor` make of the nodes' tunnel reports."""

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import combinations
from typing import Literal

from swarmpy.features.wireguard.plan.config import relay_of
from swarmpy.features.wireguard.plan.paths import MAX_PROBLEM_LENGTH, Connectivity, Reports
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.diagnostics import Finding
from swarmpy.model.objects import Node
from swarmpy.plan.network.diagnostics import NOTE, PROBLEM, is_behind_nat
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Pair:
    """The path between two nodes. It is unknown if neither of them reports on the other."""

    node: Node
    peer: Node
    path: Literal["direct", "relayed", "down", "unknown"]
    relay: Node | None
    endpoint: str = ""
    """Where `node` sends to on the direct path."""
    rtt: float | None = None
    handshake_age: float | None = None
    """For a relayed pair, the older of the two ends' handshakes with the relay."""
    mtu: int = 0


def pairs(state: ClusterState, reports: Reports) -> list[Pair]:
    """Return each pair of nodes once, ordered by hostname."""
    view = Connectivity(state, reports)
    nodes = sorted((node for node, _ in view.members), key=lambda node: (node.hostname, node.id))
    return [_pair(state, view, one, other) for one, other in combinations(nodes, 2)]


def _pair(state: ClusterState, view: Connectivity, node: Node, peer: Node) -> Pair:
    relay = state.nodes.get(relay_of(node, peer))
    own = view.seen(node.id, peer.id)
    ends = [end for end in (own, view.seen(peer.id, node.id)) if end]
    if not ends:
        return Pair(node, peer, "unknown", relay)
    legs = ends
    if relay:
        legs = [leg for end in (node, peer) if (leg := view.seen(end.id, relay.id))]
    age = max((leg.handshake_age for leg in legs if leg.handshake_age is not None), default=None)
    if not all(end.connected for end in ends):
        return Pair(node, peer, "down", relay, handshake_age=age)
    return Pair(
        node,
        peer,
        "relayed" if relay else "direct",
        relay,
        endpoint=own.endpoint if own and not relay else "",
        rtt=next((end.rtt for end in ends if end.rtt is not None), None),
        handshake_age=age,
        mtu=min((leg.mtu for leg in legs if leg.mtu), default=0),
    )


def findings(state: ClusterState, reports: Reports, port: int) -> Iterator[Finding]:
    """Report tunnels that cannot be set up, and where the UDP `port` is blocked.

    Nodes that did not report are left out: `net doctor` names them already.
    """
    view = Connectivity(state, reports)
    working = []
    for node, _ in view.members:
        if (report := reports.get(node.id)) is not None and report.problem:
            what = f"cannot set up the WireGuard tunnel: {report.problem[:MAX_PROBLEM_LENGTH]}"
            yield Finding(PROBLEM, node.hostname, "", what, "the node tries again once the cause is removed")
        elif report is not None:
            working.append(node)
    blocked: dict[str, list[Node]] = {node.id: [] for node in working}
    for one, other in combinations(working, 2):
        ends = [end for end in (view.seen(one.id, other.id), view.seen(other.id, one.id)) if end]
        if not all(end.direct for end in ends):
            blocked[one.id].append(other)
            blocked[other.id].append(one)
    yield from _blocked_findings(working, blocked, port)


def _blocked_findings(nodes: list[Node], blocked: dict[str, list[Node]], port: int) -> Iterator[Finding]:
    """Yield the findings about blocked WireGuard traffic.

    `blocked` lists, by node ID, the nodes to which there is no direct path.
    """
    managers = [node for node in nodes if node.role is Role.MANAGER]
    closed = [node for node in managers if 0 < len(blocked[node.id]) == len(nodes) - 1]
    for manager in closed:
        yield Finding(
            PROBLEM,
            manager.hostname,
            "",
            f"UDP port {port} is blocked: no node reaches this manager on it",
            f"allow {port}/udp to {manager.status.address} in its firewall, security group or router, and "
            "from the other nodes",
        )
    has_manager = {node.id for node in nodes if any(one not in blocked[node.id] for one in managers)}
    for node in nodes:
        missed = [one for one in blocked[node.id] if one not in closed and node not in closed]
        if names := _names([one for one in missed if one in managers]):
            yield Finding(
                PROBLEM,
                node.hostname,
                "",
                f"UDP port {port} is blocked between this node and {names}",
                f"allow UDP from this node to port {port} of every manager, and the replies",
            )
        relayed = [one for one in missed if one not in managers and {node.id, one.id} <= has_manager]
        # Behind NAT, a worker is not expected to open a port.
        if relayed and node not in managers and not is_behind_nat(node, node.host_usage):
            yield Finding(
                NOTE,
                node.hostname,
                "",
                f"no direct path to {_names(relayed)}: a manager relays the traffic",
                f"for a direct path, allow {port}/udp to this node",
            )


def _names(nodes: list[Node]) -> str:
    return ", ".join(sorted(node.hostname for node in nodes))
