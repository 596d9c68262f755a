"""Each node's tunnel configuration, derived from the cluster state."""

from swarmpy.features.wireguard.plan.addresses import probe_address
from swarmpy.model.lifecycle import Role
from swarmpy.model.network import addressing
from swarmpy.model.network.host_usage import NOT_A_LAN
from swarmpy.model.network.tunnels import DEFAULT_MTU, Tunnel, TunnelConfig, TunnelPeer, join_endpoint
from swarmpy.model.objects import Node
from swarmpy.state.cluster_state import ClusterState

MAX_LAN_CANDIDATES = 2


def members(state: ClusterState) -> list[tuple[Node, Tunnel]]:
    """Return the nodes that have a tunnel and have not left, ordered by ID."""
    return [(node, node.tunnel) for node in state.nodes if node.tunnel and not node.status.has_left]


def relay_of(one: Node, other: Node) -> str:
    """Return the ID of the node that relays a pair's traffic, or "" if it takes the direct path."""
    low, high = (one, other) if one.id < other.id else (other, one)
    return low.tunnel.relays.get(high.id, "") if low.tunnel else ""


def build(state: ClusterState, node: Node) -> TunnelConfig | None:
    """Return the node's configuration, or None if it is to have no tunnel."""
    cluster = state.cluster
    own = node.tunnel
    if cluster is None or (settings := cluster.wireguard) is None or own is None:
        return None
    change = cluster.underlay_change
    everyone = members(state)
    tests_plain = change is not None and change.target == "plain" and not change.errors
    keyed = {peer.id: (peer, tunnel) for peer, tunnel in everyone if tunnel.public_key and peer.id != node.id}

    def usable_relay(peer: Node) -> str:
        relay = relay_of(node, peer)
        return relay if relay in keyed else ""

    peers = tuple(
        TunnelPeer(
            node_id=peer.id,
            public_key=tunnel.public_key,
            address=tunnel.address,
            probe_address=probe_address(tunnel.address, settings.subnet),
            candidates=candidates(node, peer, settings.port),
            relay=usable_relay(peer),
            goes_first=_reachability(peer) > _reachability(node),
            plain_address=peer.plain_vtep if tests_plain else "",
        )
        for peer, tunnel in keyed.values()
    )
    return TunnelConfig(
        settings=settings,
        address=own.address,
        probe_address=probe_address(own.address, settings.subnet),
        data_path_port=cluster.data_path_port,
        mtu=settings.mtu or min((tunnel.mtu for _, tunnel in everyone if tunnel.mtu), default=DEFAULT_MTU),
        public_key=own.public_key,
        retired_key=own.retired_key,
        is_relay=node.role is Role.MANAGER
        or any(node.id in tunnel.relays.values() for _, tunnel in everyone),
        plain_address=node.plain_vtep if tests_plain else "",
        peers=peers,
    )


def _reachability(node: Node) -> tuple[bool, bool, str]:
    """Order nodes by how likely they are to receive an unsolicited handshake."""
    is_local = any(item.address == node.status.address for item in node.host_usage.addresses)
    return node.role is Role.MANAGER, is_local, node.id


def candidates(node: Node, peer: Node, port: int) -> tuple[str, ...]:
    """Return the endpoints at which `node` may reach `peer`, best first."""
    hosts = (peer.data_address, *_lan_addresses(node, peer)[:MAX_LAN_CANDIDATES])
    endpoints = [
        *(join_endpoint(host, port) for host in hosts if host),
        peer.tunnel.endpoint if peer.tunnel else "",
        join_endpoint(peer.status.address, port) if peer.status.address else "",
    ]
    return tuple(dict.fromkeys(filter(None, endpoints)))


def _lan_addresses(node: Node, peer: Node) -> list[str]:
    """Return the peer's IPv4 addresses that may be on the node's LAN. Only a handshake can tell."""
    own = {item.address for item in node.host_usage.addresses}
    subnets = [item.subnet for item in node.host_usage.routes if not item.interface.startswith(NOT_A_LAN)]
    offered = [address for address in peer.host_usage.lan_addresses if address not in own]
    routed = [address for address in offered if any(addressing.in_subnet(address, one) for one in subnets)]
    behind_one_router = node.status.address == peer.status.address
    return routed or (offered if behind_one_router else [])
