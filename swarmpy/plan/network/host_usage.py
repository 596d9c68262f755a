"""Normalization of host usage reports.

Agents apply it so that equal facts give equal reports. Managers apply it again, because reports are untrusted
and end up in the Raft log and in messages to users.
"""

from collections.abc import Iterable
from ipaddress import ip_network
from itertools import islice

from msgspec.structs import replace

from swarmpy.model.network import addressing
from swarmpy.model.network.host_usage import (
    MAX_ADDRESSES,
    MAX_PORTS,
    MAX_ROUTES,
    HostAddress,
    HostPort,
    HostRoute,
    HostUsage,
)
from swarmpy.plan.allocator import pools

MAX_OWNER_LENGTH = 80
MAX_INTERFACE_LENGTH = 15
MIN_ROUTE_PREFIX = 8
"""Wider routes stand for the default route, like a VPN client's 0.0.0.0/1 and 128.0.0.0/1."""
_PROTOCOLS = ("tcp", "udp", "sctp")
WILDCARDS = ("0.0.0.0", "::")  # noqa: S104  not a bind


def summarize(
    ports: Iterable[HostPort], addresses: Iterable[HostAddress], routes: Iterable[HostRoute]
) -> HostUsage:
    """Build a sorted report without invalid or duplicate entries.

    If there are too many, the lowest ports and the widest routes are kept. Addresses are listed completely or
    not at all, because they are used to tell that an address does not exist.
    """
    valid_addresses = sorted(set(filter(None, map(_normalize_address, addresses))))
    valid_routes = set(filter(None, map(_normalize_route, routes)))
    widest_first = sorted(valid_routes, key=lambda route: (int(route.subnet.partition("/")[2]), route))
    return HostUsage(
        ports=tuple(_merge_ranges(filter(None, map(_normalize_port, ports)))[:MAX_PORTS]),
        addresses=tuple(valid_addresses) if len(valid_addresses) <= MAX_ADDRESSES else (),
        routes=tuple(widest_first[:MAX_ROUTES]),
    )


def sanitize(claimed: HostUsage) -> HostUsage:
    """Return the valid part of a node's report, in time that does not depend on the report's size."""
    addresses = claimed.addresses if len(claimed.addresses) <= MAX_ADDRESSES else ()
    return summarize(islice(claimed.ports, MAX_PORTS), addresses, islice(claimed.routes, MAX_ROUTES))


def _printable(text: str, limit: int) -> str:
    return "".join(character if character.isprintable() else "?" for character in text[:limit])


def _canonical(address: str) -> str:
    """Return the canonical form of an address, or "" if it is invalid or has a zone, which is free text."""
    return "" if "%" in address else pools.canonical(address)


def _is_link_local(address: str) -> bool:
    return bool(address) and addressing.in_subnet(address, "fe80::/10")


def _normalize_port(port: HostPort) -> HostPort | None:
    address = _canonical(port.address)
    if (port.address and not address) or port.protocol not in _PROTOCOLS:
        return None
    if not 0 < port.first <= port.last <= 65535:
        return None
    if _is_link_local(address):  # ntpd and named bind one on every container's veth
        return None
    owner = _printable(port.owner, MAX_OWNER_LENGTH)
    return replace(port, address="" if address in WILDCARDS else address, owner=owner)


def _merge_ranges(ports: Iterable[HostPort]) -> list[HostPort]:
    """Merge adjacent and overlapping ports that have the same protocol, address and owner."""
    groups: dict[tuple[str, str, str], list[HostPort]] = {}
    for port in sorted(ports):
        ranges = groups.setdefault((port.protocol, port.address, port.owner), [])
        if ranges and port.first <= ranges[-1].last + 1:
            ranges[-1] = replace(ranges[-1], last=max(port.last, ranges[-1].last))
        else:
            ranges.append(port)
    return sorted(port for ranges in groups.values() for port in ranges)


def _normalize_address(item: HostAddress) -> HostAddress | None:
    address = _canonical(item.address)
    if not address or _is_link_local(address):  # every container's veth has one
        return None
    return HostAddress(_printable(item.interface, MAX_INTERFACE_LENGTH), address)


def _normalize_route(route: HostRoute) -> HostRoute | None:
    try:
        subnet = ip_network(route.subnet)
    except ValueError:
        return None
    if "%" in route.subnet or subnet.prefixlen < MIN_ROUTE_PREFIX or pools.reserved_overlap(str(subnet)):
        return None
    return HostRoute(str(subnet), _printable(route.interface, MAX_INTERFACE_LENGTH))
