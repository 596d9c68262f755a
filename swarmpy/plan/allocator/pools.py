"""Address arithmetic: finding free subnets in pools and free addresses in subnets."""

import hashlib
from collections.abc import Callable, Collection, Iterable, Iterator
from ipaddress import ip_address, ip_network

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.network.addressing import AnyNetwork, in_subnet, overlaps, parse, strip_prefix
from swarmpy.model.objects import Subnet

DEFAULT_POOL, DEFAULT_SIZE = "10.0.0.0/8", 24
SWARM_INGRESS = "10.0.0.0/24"
"""Where Docker Swarm has its ingress network. It is passed over, so that overlays get the same subnets."""
INGRESS_SIZE = 18
"""Holds 4,000 tasks three times over, for a release and for those of lost nodes, and a VIP for each."""
_END_OF_DEFAULT_POOL = "10.255.255.0/24"
"""Hosts have gateways and resolvers here, and the veth pair of the routing mesh may be here too."""
MIN_VNI, MAX_VNI = 4096, 2**24 - 1
MAX_ADDRESSES = (1 << 16) - 1
"""Maximum addresses allocated from one subnet or IP range, which bounds scans of IPv6 subnets. A node's
offset in the ingress subnet is its routing mesh number, for which the kernel has 16 bits.
"""


_RESERVED_RANGES = (
    ("0.0.0.0/8", "'this network' addresses"),
    ("127.0.0.0/8", "loopback addresses"),
    ("169.254.0.0/16", "link-local addresses"),
    ("224.0.0.0/4", "multicast addresses"),
    ("240.0.0.0/4", "reserved addresses"),
    ("::/8", "reserved addresses"),
    ("fe80::/10", "link-local addresses"),
    ("ff00::/8", "multicast addresses"),
)


def reserved_overlap(subnet: str) -> str:
    """Describe the reserved range that `subnet` overlaps, or return "" if there is none."""
    for text, description in _RESERVED_RANGES:
        if overlaps(subnet, text):
            return f"{description} ({text})"
    return ""


def next_subnet(pools: Iterable[str], size: int, taken: Collection[str]) -> str | None:
    """Return the first subnet of prefix length `size` that overlaps nothing in `taken`, or None."""
    ranges = sorted(_bounds(parse(item)) for item in taken if parse(item).version == 4)
    for pool in pools:
        net = parse(pool)
        if net.version != 4 or size < net.prefixlen:
            continue
        step = 1 << (net.max_prefixlen - size)
        start, end = _bounds(net)
        for low, high in ranges:
            if low >= start + step:
                break
            if high >= start:  # skip to the next aligned address after the conflict
                start = (high // step + 1) * step
        if start <= end:
            return f"{ip_address(start)}/{size}"
    return None


def ingress_subnet(pools: Collection[str], taken: Collection[str]) -> str | None:
    """Return the largest free subnet up to INGRESS_SIZE that takes at most a quarter of its pool, or None.

    It comes from the pool's end, because stack files name subnets at its start.
    """
    used = (parse(item) for item in (*taken, _END_OF_DEFAULT_POOL) if ip_version(item) == 4)
    ranges = sorted(map(_bounds, used), key=lambda bounds: -bounds[1])
    for size in range(INGRESS_SIZE, DEFAULT_SIZE):
        step = 1 << (32 - size)
        for net in (parse(pool) for pool in pools if parse(pool).prefixlen + 2 <= size):
            first, last = _bounds(net)
            start = last + 1 - step
            for low, high in ranges:
                if high >= start and low < start + step:  # skip to the aligned address before the conflict
                    start = (low // step - 1) * step
            if start >= first:
                return f"{ip_address(start)}/{size}"
    return next_subnet(pools, DEFAULT_SIZE, taken)


def unrouted_subnet(
    find: Callable[[Collection[str]], str | None], taken: Collection[str], routed: Collection[str]
) -> str | None:
    """Let `find` choose a subnet outside `taken`, and as far as possible outside `routed` too.

    Routes never make allocation fail. If they leave no room, the widest are disregarded first: a route to all
    of 10.0.0.0/8 says little about which addresses exist, but one to a LAN does.
    """
    routes = [(parse(route).prefixlen, route) for route in routed if ip_version(route) == 4]
    for shortest in sorted({length for length, _ in routes}):
        avoided = [route for length, route in routes if length >= shortest]
        if subnet := find([*taken, *avoided]):
            return subnet
    return find(taken)


def surrounding_networks(addresses: Iterable[str]) -> set[str]:
    """Return the /16 of each address that is in the default pool.

    That is the usual size of a cloud's private network. Its other subnets, as that of a managed database, are
    behind the default route, so no node reports them.
    """
    return {
        str(ip_network((address, 16), strict=False))
        for address in addresses
        if in_subnet(address, DEFAULT_POOL)
    }


def _bounds(net: AnyNetwork) -> tuple[int, int]:
    return int(net.network_address), int(net.broadcast_address)


def ula_subnet(network_id: str) -> str:
    """Derive a unique local IPv6 subnet (RFC 4193) from the network ID."""
    number = int(ids.derive_id("subnet", network_id), 36) & ((1 << 56) - 1)
    return f"{ip_address((0xFD << 120) | (number << 64))}/64"


def cluster_ula_subnet(cluster_id: str) -> str:
    """Return the routing mesh's IPv6 subnet: the first /64 of the cluster's unique local prefix. The global
    ID follows RFC 4193 section 3.2.2, hashing the random cluster ID instead of a timestamp and EUI-64.
    """
    digest = hashlib.sha1(cluster_id.encode(), usedforsecurity=False).digest()
    number = (0xFD << 120) | (int.from_bytes(digest[-5:]) << 80)
    return f"{ip_address(number)}/64"


def next_vni(taken: Collection[int]) -> int | None:
    """Return the lowest free VXLAN ID, or None if all are taken."""
    number = MIN_VNI
    while number in taken:
        number += 1
    return number if number <= MAX_VNI else None


def first_address(subnet: str) -> str:
    """Return the subnet's first host address, the default gateway."""
    net = parse(subnet)
    return str(net.network_address + 1)


def capacity(subnet: Subnet) -> int:
    """Return the number of allocatable addresses."""
    first, last = _offset_range(subnet)
    excluded = {strip_prefix(item) for item in (subnet.gateway, *subnet.reserved)}
    base = int(parse(subnet.subnet).network_address)
    excluded_count = sum(first <= int(ip_address(item)) - base <= last for item in excluded if item)
    return last - first + 1 - excluded_count


def next_address(subnet: Subnet, used: Collection[str]) -> tuple[str, Subnet] | None:
    """Return the next free address after the cursor (in CIDR form) and the subnet with its cursor advanced,
    or None if the subnet is exhausted. `used` has no prefix lengths.
    """
    net = parse(subnet.subnet)
    excluded = {strip_prefix(item) for item in (subnet.gateway, *subnet.reserved)}
    base = int(net.network_address)
    for offset in _offsets_after(*_offset_range(subnet), subnet.cursor):
        address = str(ip_address(base + offset))
        if address not in used and address not in excluded:
            return f"{address}/{net.prefixlen}", replace(subnet, cursor=offset)
    return None


def skip_ahead(subnet: Subnet) -> Subnet:
    """Move the cursor far ahead, past the addresses that were allocated after a backup."""
    first, last = _offset_range(subnet)
    size = max(1, last - first + 1)
    return replace(
        subnet, cursor=first + (max(subnet.cursor, first) - first + min(size // 2, 1 << 16)) % size
    )


def is_allocatable(subnet: Subnet, address: str) -> bool:
    """Return whether `address` is assignable: not the network, broadcast, gateway or a reserved address."""
    low, high = _bounds(parse(subnet.subnet))
    excluded = {strip_prefix(item) for item in (subnet.gateway, *subnet.reserved)}
    number = int(ip_address(address))
    last = high - 1 if parse(subnet.subnet).version == 4 else high
    return low < number <= last and address not in excluded


def canonical(address: str) -> str:
    """Return the address in canonical form, or "" if it is invalid."""
    try:
        return str(ip_address(address))
    except ValueError:
        return ""


def ip_version(cidr: str) -> int:
    """Return the IP version of an address or subnet: 4 or 6."""
    return 6 if ":" in cidr else 4


def _offsets_after(first: int, last: int, cursor: int) -> Iterator[int]:
    """Yield every offset once, starting after `cursor` and wrapping around."""
    start = cursor + 1 if first <= cursor < last else first
    yield from range(start, last + 1)
    yield from range(first, start)


def _offset_range(subnet: Subnet) -> tuple[int, int]:
    """Return the first and last allocatable offsets, excluding the network and broadcast addresses."""
    net = parse(subnet.subnet)
    low, high = _bounds(net)
    first = 1
    last = high - low - (1 if net.version == 4 else 0)
    if subnet.ip_range:
        start, end = _bounds(parse(subnet.ip_range))
        first = max(first, start - low)
        last = min(last, end - low)
    return first, min(last, first + MAX_ADDRESSES - 1)


def fits_ingress(subnet: Subnet) -> bool:
    """Return whether every allocatable offset is small enough to be a routing mesh node number."""
    return _offset_range(subnet)[1] <= MAX_ADDRESSES
