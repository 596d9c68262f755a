"""Admission of the WireGuard underlay's settings, key rotations, joining nodes and the nodes' reports."""

from msgspec.structs import replace

from swarmpy.features.wireguard.plan import addresses, paths, switching
from swarmpy.features.wireguard.plan.config import members
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.network import addressing
from swarmpy.model.network.tunnels import DEFAULT_PORT, MAX_MTU, MIN_MTU, Tunnel, UnderlaySpec, WireGuard
from swarmpy.model.objects import Cluster, Node
from swarmpy.plan.allocator import pools, ports
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

NOT_IN_USE = "this cluster does not use WireGuard: run 'swarmpy swarm update --underlay wireguard' first"


def follow_reports(now: int, state: ClusterState, reports: paths.Reports) -> list[Change]:
    """Return the next changes that the reports call for. A switch completes only once the paths are set."""
    change = state.cluster.underlay_change if state.cluster else None
    if change is not None and not change.errors and now >= change.deadline:
        return switching.plan(now, state, reports)
    return paths.plan(state, reports) or switching.plan(now, state, reports)


def retire_keys(state: ClusterState) -> list[Change]:
    """Have every node replace its key."""
    return [
        Put(replace(node, tunnel=replace(tunnel, retired_key=tunnel.public_key)), "tunnel key rotation")
        for node, tunnel in members(state)
        if tunnel.public_key
    ]


def new_settings(state: ClusterState, spec: UnderlaySpec) -> WireGuard | None:
    """Return the settings for a cluster that has no tunnel yet. Raises InvalidArgument."""
    if spec.mode != "wireguard":
        if spec.port or spec.subnet or spec.mtu:
            raise InvalidArgument("the WireGuard settings need --underlay wireguard")
        return None
    port = spec.port or DEFAULT_PORT
    if not 0 < port < 65536:
        raise InvalidArgument(f"invalid WireGuard port {port}: use a number from 1 to 65535")
    if purpose := ports.reserved_ports(state).get(("udp", port)):
        raise InvalidArgument(f"UDP port {port} is reserved for {purpose}: choose another --wireguard-port")
    for service in state.services:
        if any((one.protocol, one.published_port) == ("udp", port) for one in service.ports):
            raise InvalidArgument(
                f"service {service.name} publishes UDP port {port}: choose another --wireguard-port"
            )
    return WireGuard(subnet=addresses.choose_subnet(state, spec.subnet), port=port, mtu=_mtu(spec.mtu or 0))


def for_new_cluster(cluster: Cluster, first: Node, spec: UnderlaySpec) -> Cluster:
    """Return a new cluster with its underlay, clear of its node's routes. Raises InvalidArgument."""
    if spec.mode is None and addresses.is_public(first):
        spec = replace(spec, mode="wireguard")
    settings = new_settings(ClusterState(cluster=cluster).with_changes([Put(first)]), spec)
    return replace(cluster, wireguard=settings and replace(settings, active=True))


def _mtu(mtu: int) -> int:
    if mtu and not MIN_MTU <= mtu <= MAX_MTU:
        raise InvalidArgument(
            f"invalid WireGuard MTU {mtu}: use a number from {MIN_MTU} to {MAX_MTU}, or 0 to follow the paths"
        )
    return mtu


def update(now: int, state: ClusterState, cluster: Cluster, spec: UnderlaySpec) -> list[Change]:
    """Return the changes for new underlay settings. Raises ClusterError."""
    current = cluster.wireguard
    change = cluster.underlay_change
    if change is not None and not change.errors:
        if spec == UnderlaySpec(mode=change.target):
            return []
        raise FailedPrecondition(
            f"the paths for a switch to the underlay {change.target} are being checked: try again in a minute"
        )
    if current is None and (settings := new_settings(state, spec)) is not None:
        return switching.to_wireguard(now, state, cluster, settings)
    if current is not None and spec.mode == "plain":
        new_settings(state, spec)
        return switching.to_plain(now, state, cluster)
    if current is not None and (
        spec.port not in (0, current.port) or spec.subnet not in ("", current.subnet)
    ):
        raise FailedPrecondition(
            "WireGuard's port and subnet cannot change while it is in use: switch to --underlay plain first"
        )
    if current is not None and spec.mtu is not None:
        current = replace(current, mtu=_mtu(spec.mtu))
    updated = replace(cluster, wireguard=current)
    return [Put(updated, "swarm update")] if updated != cluster else []


def with_tunnel(state: ClusterState, settings: WireGuard, node: Node) -> Node:
    """Return a new node with its tunnel address. Raises ClusterError."""
    for address in filter(pools.canonical, (node.status.address, node.data_address)):
        if addressing.in_subnet(address, settings.subnet):
            raise InvalidArgument(
                f"this node's address {address} is in {settings.subnet}, the cluster's WireGuard subnet: "
                "join with another address"
            )
    address = next(addresses.allocate(settings.subnet, state.nodes))
    return replace(node, tunnel=Tunnel(address=address, active=settings.active))
