"""Policy routing that sends a container's replies back through the node where the connection entered.

balancer_rules.py marks the replies. Our rules and routes are identified by their table IDs, which start at
`balancer_rules.MARK`.

A packet is routed by its mark, but needs some route before it is marked. A container always has an IPv4
default route, but most have none for IPv6. So two last-resort rules route via one mesh node (table MARK). One
matches the container's ingress address as the source, as in replies on a connection. The other matches UDP,
whose replies have no source address yet. balancer_rules.py rejects traffic that would actually leave by this
route.

Uses raw netlink because each container gets a rule and a route per ingress node, on its start path.
"""

import errno
import ipaddress
import socket
import struct
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import NamedTuple

from swarmpy.adapters.linux import ip_config, netlink
from swarmpy.adapters.linux.netlink import (
    CREATE,
    REPLACE,
    Message,
    Netlink,
    attribute,
    attributes,
    read_uint,
    u32,
)
from swarmpy.adapters.nftables import listeners
from swarmpy.adapters.nftables.balancer_rules import MARK, MARK_MASK, ReturnPath
from swarmpy.ports import NetworkError, Return, SandboxTable

_NEW_RULE, _DELETE_RULE, _GET_RULE = 32, 33, 34
_PRIORITY, _FALLBACK_PRIORITY = 50, 32_800
"""Priorities of our rules: one before and one after the kernel's rule for the main table.

`_PRIORITY` also precedes the rules of a VPN client in the container, which would send the replies into its
tunnel. For example, Gluetun's rules begin at priority 98.
"""
_GONE = (errno.ENOENT, errno.ESRCH)
_UDP = 17
_LOOPBACK = 1
"""The index of the loopback interface in every namespace."""


class _Rule(NamedTuple):
    """A routing rule that selects `table`. A zero or empty `mark`, `source` or `protocol` matches
    anything.
    """

    priority: int
    mark: int
    source: str
    protocol: int
    table: int


class _Hop(NamedTuple):
    """The default route of a table."""

    table: int
    gateway: str
    link: int
    source: str


def find_return_path(table: SandboxTable) -> ReturnPath | None:
    """Return the sandbox's return path, or None if `table` has no returns.

    IPv6 is omitted if it is disabled in the container. Raises NetworkError if the link to the ingress network
    does not exist yet.
    """
    if not table.returns or not table.ingress_address:
        return None
    link = ip_config.link_with_address(table.ingress_address)
    if not link:
        raise NetworkError(
            f"no link has the ingress address {table.ingress_address} yet; if it was removed from a "
            "running container, restart the container"
        )
    index = socket.if_nametoindex(link)
    address6 = table.ingress_address6 if table.ingress_address6 in _addresses6(index) else ""
    return ReturnPath(
        link,
        table.ingress_address,
        _egress_address(index, socket.AF_INET),
        address6,
        _egress_address(index, socket.AF_INET6) if address6 else "",
        next((item.address6 for item in table.returns if item.address6), "") if address6 else "",
        _other_addresses(index) if listeners.can_redirect() else (),
    )


def _other_addresses(ingress: int) -> tuple[str, ...]:
    """Return the IPv4 addresses of all links but the loopback and `ingress`."""
    found = (item.address for item in ip_config.addresses() if item.link not in (_LOOPBACK, ingress))
    return tuple(sorted(address for address in found if ":" not in address))


def _addresses6(index: int) -> list[str]:
    return sorted(
        address.address
        for address in ip_config.addresses()
        if address.link == index
        and ":" in address.address
        and not ipaddress.ip_address(address.address).is_link_local
    )


def _egress_address(ingress: int, family: int) -> str:
    """Return the address of the default route's link, ignoring routes over the `ingress` link."""
    defaults = sorted(
        (
            route
            for route in ip_config.routes(family)
            if route.table == ip_config.MAIN_TABLE and not route.destination and route.link != ingress
        ),
        key=lambda item: item.metric,
    )
    for default in defaults[:1]:
        if family == socket.AF_INET6:
            return next(iter(_addresses6(default.link)), "")
        for address in ip_config.addresses():
            if address.link == default.link and ":" not in address.address:
                return address.address
    return ""


def apply_return_routes(table: SandboxTable, path: ReturnPath | None) -> tuple[object, ...]:
    """Reconcile the return rules and routes, and return the resulting `environment()`.

    Raises NetworkError.
    """
    current = {family: _read_routing(family) for family in ip_config.families()}
    unchanged = True
    for family, (rules, hops) in current.items():
        desired_rules, desired_hops = _desired_routing(table, path, family)
        if (desired_rules, desired_hops) != (rules, hops):
            _apply_diff(family, rules, hops, desired_rules, desired_hops)
            unchanged = False
    if path:
        for name in ("all", path.link):
            ip_config.write_sysctl(f"ipv4/conf/{name}/rp_filter", "0")
    return _environment(list(current.values())) if unchanged else environment()


def _apply_diff(
    family: int, rules: set[_Rule], hops: set[_Hop], desired_rules: set[_Rule], desired_hops: set[_Hop]
) -> None:
    with Netlink(netlink.ROUTE) as nl:
        nl.execute(
            _hop_messages(ip_config.NEW_ROUTE, CREATE | REPLACE, desired_hops - hops), "add return routes"
        )
        nl.execute(
            _rule_messages(_NEW_RULE, CREATE, family, desired_rules - rules),
            "add return routing rules",
            ignore=(errno.EEXIST,),
        )
        nl.execute(
            _rule_messages(_DELETE_RULE, 0, family, rules - desired_rules),
            "remove return routing rules",
            ignore=_GONE,
        )
        replaced = {hop.table for hop in desired_hops}
        stale = {item for item in hops - desired_hops if item.table not in replaced}
        nl.execute(_hop_messages(ip_config.DELETE_ROUTE, 0, stale), "remove return routes", ignore=_GONE)


def _desired_routing(
    table: SandboxTable, path: ReturnPath | None, family: int
) -> tuple[set[_Rule], set[_Hop]]:
    if path is None or (family == socket.AF_INET6 and not path.address6):
        return set(), set()
    link = socket.if_nametoindex(path.link)
    gateways = {
        MARK + item.number: item.address if family == socket.AF_INET else item.address6
        for item in table.returns
    }
    hops = {_Hop(number, gateway, link, "") for number, gateway in gateways.items() if gateway}
    rules = {_Rule(_PRIORITY, hop.table, "", 0, hop.table) for hop in hops}
    if family == socket.AF_INET6 and path.fallback_gateway6:
        hops.add(_Hop(MARK, path.fallback_gateway6, link, path.address6))
        rules |= {
            _Rule(_FALLBACK_PRIORITY, 0, path.address6, 0, MARK),
            _Rule(_FALLBACK_PRIORITY, 0, "", _UDP, MARK),
        }
    return rules, hops


def environment() -> tuple[object, ...]:
    """Return the current return routing state, for drift detection."""
    return _environment([_read_routing(family) for family in ip_config.families()])


def _environment(routing: Sequence[tuple[set[_Rule], set[_Hop]]]) -> tuple[object, ...]:
    if not any(rules or hops for rules, hops in routing):
        return ()
    links = sorted({hop.link for _, hops in routing for hop in hops})
    link_states = []
    for link in links:
        name = ""
        with suppress(OSError):
            name = socket.if_indextoname(link)
        link_states.append(
            (
                name,
                _egress_address(link, socket.AF_INET),
                _other_addresses(link),
                _addresses6(link),
                _egress_address(link, socket.AF_INET6),
                ip_config.read_sysctl(f"ipv4/conf/{name}/rp_filter") if name else "",
            )
        )
    return (
        [(sorted(rules), sorted(hops)) for rules, hops in routing],
        link_states,
        ip_config.read_sysctl("ipv4/conf/all/rp_filter"),
    )


def _read_routing(family: int) -> tuple[set[_Rule], set[_Hop]]:
    rules = set()
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_RULE, struct.pack("=B11x", family)):
            attrs = attributes(reply[12:])
            rule = _Rule(
                read_uint(attrs.get(6)),
                read_uint(attrs.get(10)),
                ip_config.format_address(attrs.get(2)),
                (attrs.get(22) or b"\0")[0],
                read_uint(attrs.get(15)),
            )
            if reply[0] == family and rule.table & MARK_MASK == MARK:
                rules.add(rule)
    hops = {
        _Hop(route.table, route.gateway, route.link, route.source)
        for route in ip_config.routes(family)
        if route.table & MARK_MASK == MARK
    }
    return rules, hops


def _rule_messages(kind: int, flags: int, family: int, rules: Iterable[_Rule]) -> list[Message]:
    found = []
    for rule in sorted(rules):
        source = ipaddress.ip_address(rule.source).packed if rule.source else b""
        body = struct.pack("=8BI", family, 0, 8 * len(source), 0, 0, 0, 0, 1, 0) + u32(6, rule.priority)
        body += attribute(2, source) if source else b""
        body += u32(10, rule.mark) + u32(16, 0xFFFFFFFF) if rule.mark else b""
        body += attribute(22, bytes([rule.protocol])) if rule.protocol else b""
        found.append(Message(kind, flags, body + u32(15, rule.table)))
    return found


def _hop_messages(kind: int, flags: int, hops: Iterable[_Hop]) -> list[Message]:
    return [Message(kind, flags, ip_config.route_body(*hop)) for hop in sorted(hops)]


def validate_returns(returns: Iterable[Return], max_zone: int) -> None:
    """Raise NetworkError if a node number is not a valid conntrack zone."""
    for item in returns:
        if not 0 < item.number <= max_zone:
            raise NetworkError(f"ingress node number {item.number} is not between 1 and {max_zone}")
