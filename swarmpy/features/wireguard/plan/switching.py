"""Switching the underlay: every pair's new path is checked first, and nothing changes if one fails."""

from collections import Counter
from collections.abc import Iterator
from itertools import permutations

from msgspec.structs import replace

from swarmpy.features.wireguard.plan import addresses
from swarmpy.features.wireguard.plan.config import relay_of
from swarmpy.features.wireguard.plan.paths import Connectivity, Reports
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.tables import PROBE_PORT
from swarmpy.model.network.tunnels import Tunnel, UnderlayChange, WireGuard
from swarmpy.model.objects import Cluster, Node
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

CHECK_TIMEOUT = {"wireguard": 45 * SECOND, "plain": 15 * SECOND}
"""By target. A tunnel may have to try several endpoints, and then a relay."""
MAX_ERRORS = 10


def is_checking(cluster: Cluster) -> bool:
    """Return whether the paths for a switch are being checked."""
    return cluster.underlay_change is not None and not cluster.underlay_change.errors


def to_wireguard(now: int, state: ClusterState, cluster: Cluster, settings: WireGuard) -> list[Change]:
    """Give every node a tunnel that carries only probes so far. Raises FailedPrecondition."""
    nodes = _ready_nodes(state)
    change = UnderlayChange(target="wireguard", deadline=now + CHECK_TIMEOUT["wireguard"])
    free = addresses.allocate(settings.subnet, ())
    return [
        Put(replace(cluster, wireguard=settings, underlay_change=change), "underlay check started"),
        *(Put(replace(node, tunnel=Tunnel(address=next(free))), "underlay check started") for node in nodes),
    ]


def to_plain(now: int, state: ClusterState, cluster: Cluster) -> list[Change]:
    """Have the nodes test the paths outside the tunnel. Raises FailedPrecondition."""
    nodes = _ready_nodes(state)
    users = Counter(node.plain_vtep for node in nodes)
    for node in nodes:
        local = {item.address for item in node.host_usage.addresses}
        if users[node.plain_vtep] > 1 or (local and node.plain_vtep not in local):
            raise FailedPrecondition(
                f"node {node.hostname} is behind NAT: its address {node.plain_vtep} is not its own alone, or "
                "not on one of its interfaces. It needs WireGuard; remove it from the cluster first"
            )
    if len({":" in address for address in users}) > 1:
        raise FailedPrecondition(
            "some nodes have IPv4 addresses and others IPv6, which only WireGuard can mix: rejoin them with "
            "--data-path-addr set to addresses of one version"
        )
    change = UnderlayChange(target="plain", deadline=now + CHECK_TIMEOUT["plain"])
    return [Put(replace(cluster, underlay_change=change), "underlay check started")]


def _ready_nodes(state: ClusterState) -> list[Node]:
    nodes = [node for node in state.nodes if not node.status.has_left]
    if missing := [node.hostname for node in nodes if node.status.state is not NodeState.READY]:
        raise FailedPrecondition(
            f"cannot check the paths to nodes that are not ready: start or remove {', '.join(missing)}"
        )
    return nodes


def plan(now: int, state: ClusterState, reports: Reports) -> list[Change]:
    """Complete a switch whose paths all work, or give it up at its deadline."""
    cluster = state.cluster
    if cluster is None or (change := cluster.underlay_change) is None or change.errors:
        return []
    errors = tuple(dict.fromkeys(_failures(state, cluster, change, reports)))
    if errors and now < change.deadline:
        return []
    keeps_tunnel = (change.target == "wireguard") != bool(errors)
    settings = replace(cluster.wireguard, active=True) if keeps_tunnel and cluster.wireguard else None
    failed = replace(change, errors=errors[:MAX_ERRORS]) if errors else None
    cause = "underlay check failed" if errors else f"underlay changed to {change.target}"
    changes: list[Change] = [Put(replace(cluster, wireguard=settings, underlay_change=failed), cause)]
    for node in state.nodes:
        tunnel = replace(node.tunnel, active=True) if keeps_tunnel and node.tunnel else None
        if tunnel != node.tunnel:
            changes.append(Put(replace(node, tunnel=tunnel), cause))
    return changes


def _failures(
    state: ClusterState, cluster: Cluster, change: UnderlayChange, reports: Reports
) -> Iterator[str]:
    view = Connectivity(state, reports)
    working = []
    for node, tunnel in view.members:
        if node.id not in reports:
            yield f"node {node.hostname} does not report: check its daemon"
        elif change.target == "wireguard" and (tunnel.problem or not tunnel.public_key):
            yield f"node {node.hostname}: {tunnel.problem or 'it has no key yet'}"
        else:
            working.append(node)
    for node, peer in permutations(working, 2):
        seen = view.seen(node.id, peer.id)
        if change.target == "plain" and not (seen and seen.plain):
            yield (
                f"{peer.hostname} ({peer.plain_vtep}) does not reach {node.hostname} ({node.plain_vtep}) "
                f"without NAT: allow UDP ports {cluster.data_path_port} and {PROBE_PORT} between them"
            )
        elif change.target == "wireguard" and cluster.wireguard is not None:
            names = " and ".join(sorted((node.hostname, peer.hostname)))
            if not (seen and seen.connected and seen.relay == relay_of(node, peer)):
                yield f"no tunnel between {names}: allow UDP port {cluster.wireguard.port} on the managers"
            elif seen.direct and not seen.mtu:
                yield f"the MTU between {names} is not known yet: try again"
