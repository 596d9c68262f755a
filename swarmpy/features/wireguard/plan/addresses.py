"""The tunnel's subnet, and each node's two addresses in it."""

from collections.abc import Iterable, Iterator
from ipaddress import ip_address

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.network import addressing
from swarmpy.model.objects import Node
from swarmpy.plan.allocator import pools
from swarmpy.state.cluster_state import ClusterState

DEFAULT_POOLS, DEFAULT_PREFIX = ("198.19.0.0/17", "172.16.0.0/16"), 20
"""Clear of the default pools of overlays and Engines, of common LANs, and of Tailscale's 100.64.0.0/10."""
MIN_PREFIX, MAX_PREFIX = 16, 26


def is_public(node: Node) -> bool:
    """Return whether the plain underlay would reach the node at an address of the internet."""
    return bool(pools.canonical(node.plain_vtep)) and ip_address(node.plain_vtep).is_global


def choose_subnet(state: ClusterState, requested: str) -> str:
    """Validate the requested subnet, or pick one if it is "". Raises InvalidArgument."""
    used = dict(_used_subnets(state))
    subnet = requested or pools.next_subnet(DEFAULT_POOLS, DEFAULT_PREFIX, used)
    if subnet is None:
        raise InvalidArgument("the default subnets for WireGuard are in use: set one with --wireguard-subnet")
    try:
        parsed = addressing.parse(subnet)
    except ValueError:
        raise InvalidArgument(
            f"invalid WireGuard subnet {subnet!r}: {addressing.subnet_hint(subnet)}"
        ) from None
    if parsed.version != 4 or not MIN_PREFIX <= parsed.prefixlen <= MAX_PREFIX:
        raise InvalidArgument(
            f"invalid WireGuard subnet {subnet}: use an IPv4 subnet from /{MIN_PREFIX} to /{MAX_PREFIX}"
        )
    overlapping = (what for other, what in used.items() if addressing.overlaps(subnet, other))
    if conflict := pools.reserved_overlap(subnet) or next(overlapping, ""):
        raise InvalidArgument(f"WireGuard subnet {subnet} overlaps {conflict}: choose another")
    return str(parsed)


def _used_subnets(state: ClusterState) -> Iterator[tuple[str, str]]:
    for network in state.networks:
        yield from ((one.subnet, f"network {network.name} ({one.subnet})") for one in network.subnets)
    for node in state.nodes:
        for route in node.host_usage.routes:
            yield route.subnet, f"a route of node {node.hostname} ({route.subnet})"
        for address in filter(pools.canonical, (node.status.address, node.data_address)):
            yield address, f"the address of node {node.hostname} ({address})"


def allocate(subnet: str, nodes: Iterable[Node]) -> Iterator[str]:
    """Yield free tunnel addresses, then raise FailedPrecondition.

    Gaps are filled last, because a node that is cut off from the leader may still know their former owners.
    """
    parsed = addressing.parse(subnet)
    used = {addressing.offset(node.tunnel.address, subnet) for node in nodes if node.tunnel}
    last = max(used, default=0)
    for offset in (*range(last + 1, parsed.num_addresses // 2 - 1), *range(1, last)):
        if offset not in used:
            yield str(parsed.network_address + offset)
    raise FailedPrecondition(f"the WireGuard subnet {subnet} is full: remove nodes that have left or failed")


def probe_address(address: str, subnet: str) -> str:
    """Return the probe address that belongs to a tunnel address."""
    parsed = addressing.parse(subnet)
    return str(parsed.network_address + addressing.offset(address, subnet) + parsed.num_addresses // 2)
