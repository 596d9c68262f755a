"""Addresses, routes and sysctls of the calling thread's network namespace.

The routing mesh's routes and rule are set with pyroute2. The dumps and `route_body` use raw netlink: they
handle whole tables, and all but `has_egress_rule` are on a container's start path. `has_egress_rule` runs
several times in each mesh update.
"""

import ipaddress
import socket
import struct
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from swarmpy.adapters.linux import netlink
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import (
    Netlink,
    attribute,
    attributes,
    read_uint,
    u32,
)
from swarmpy.ports import NetworkError

NEW_ROUTE, DELETE_ROUTE, _GET_ROUTE = 24, 25, 26
_GET_ADDRESS = 22
_RTM_F_CLONED = 0x200
_RTN_LOCAL = 2
"""Route type for local delivery."""
MAIN_TABLE = 254
_DEFAULT_METRIC6 = 1024
_GET_RULE = 34
_EGRESS_TABLE, _EGRESS_PRIORITY = 0x53000000, 20_000
"""Routing table and rule priority used by `set_egress_route`. See adapters/nftables/policy_routing.py."""


class Address(NamedTuple):
    """An IP address on the link with index `link`."""

    link: int
    address: str
    prefix: int


class Route(NamedTuple):
    """A route. `destination` is a CIDR, or "" for the default route; `source` is the preferred source."""

    destination: str
    link: int
    gateway: str
    table: int
    metric: int
    source: str


def addresses(scope: int | None = None) -> list[Address]:
    """Return all IPv4 and IPv6 addresses, or those of one scope (RT_SCOPE_*)."""
    with Netlink(netlink.ROUTE) as nl:
        found = []
        for reply in nl.dump(_GET_ADDRESS, bytes(8)):
            _, prefix, _, its_scope, link = struct.unpack_from("=BBBBI", reply)
            attrs = attributes(reply[8:])
            address = attrs.get(2) or attrs.get(1)
            if address and scope in (None, its_scope):
                found.append(Address(link, str(ipaddress.ip_address(address)), prefix))
        return found


def link_with_address(address: str) -> str:
    """Return the name of the link that has `address`, or "" if there is none."""
    for item in addresses():
        if item.address == address:
            with suppress(OSError):
                return socket.if_indextoname(item.link)
    return ""


def interface_addresses(names: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Return each interface's addresses, except IPv6 link-local ones. A missing interface maps to ()."""
    links: dict[str, int] = {}
    for name in names:
        with suppress(OSError):
            links[name] = socket.if_nametoindex(name)
    current = addresses() if links else []
    return {
        name: tuple(
            sorted(
                {
                    item.address
                    for item in current
                    if item.link == links.get(name) and not item.address.startswith("fe80:")
                }
            )
        )
        for name in names
    }


def families() -> tuple[int, ...]:
    """Return AF_INET, and AF_INET6 if the kernel supports IPv6."""
    return (socket.AF_INET, socket.AF_INET6) if Path("/proc/sys/net/ipv6").exists() else (socket.AF_INET,)


def routes(family: int = socket.AF_INET) -> list[Route]:
    """Return all unicast routes of an address family."""
    with Netlink(netlink.ROUTE) as nl:
        found = []
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", family)):
            route_family, length, _, _, table, _, _, kind, flags = struct.unpack_from("=8BI", reply)
            if kind != 1 or route_family != family or flags & _RTM_F_CLONED:
                continue
            attrs = attributes(reply[12:])
            target = attrs.get(1, bytes(4 if family == socket.AF_INET else 16))
            table_id = read_uint(attrs.get(15)) or table
            found.append(
                Route(
                    f"{format_address(target)}/{length}" if length else "",
                    read_uint(attrs.get(4)),
                    format_address(attrs.get(5)),
                    table_id,
                    read_uint(attrs.get(6)),
                    format_address(attrs.get(7)),
                )
            )
        return found


def has_local_default(table: int, family: int) -> bool:
    """Return whether `table` has a default route of type local."""
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", family)):
            route_family, length, _, _, short_table, _, _, kind, _ = struct.unpack_from("=8BI", reply)
            table_id = read_uint(attributes(reply[12:]).get(15)) or short_table
            if (route_family, length, kind, table_id) == (family, 0, _RTN_LOCAL, table):
                return True
    return False


def route_body(table: int, gateway: str, link: int, source: str = "") -> bytes:
    """Encode the message body of a default route. `source` is the preferred source address, or "" for any."""
    hop = ipaddress.ip_address(gateway)
    family = socket.AF_INET if hop.version == 4 else socket.AF_INET6
    # protocol 4 is RTPROT_STATIC, scope 0 is RT_SCOPE_UNIVERSE, type 1 is RTN_UNICAST
    head = struct.pack("=8BI", family, 0, 0, 0, table if table < 256 else 0, 4, 0, 1, 0)
    body = head + u32(15, table) + u32(4, link) + attribute(5, hop.packed)
    return body + (attribute(7, ipaddress.ip_address(source).packed) if source else b"")


def set_default_route(gateway: str, link: str) -> None:
    """Set the main table's default route. Raises NetworkError."""
    _replace_default(MAIN_TABLE, gateway, link, "set the default route")


def set_egress_route(in_link: str, gateway: str, link: str) -> None:
    """Route all non-local traffic from `in_link` via `gateway` on `link`, overriding the main table.

    Raises NetworkError.
    """
    _replace_default(_EGRESS_TABLE, gateway, link, "set the egress route")
    if not has_egress_rule(in_link):
        with iproute("add the egress routing rule") as ip:
            ip.rule("add", iifname=in_link, priority=_EGRESS_PRIORITY, table=_EGRESS_TABLE)


def _replace_default(table: int, gateway: str, link: str, operation: str) -> None:
    """Set a table's default route. Every mesh update calls this, and checking is cheaper than setting."""
    index = socket.if_nametoindex(link)
    family, metric = (socket.AF_INET6, _DEFAULT_METRIC6) if ":" in gateway else (socket.AF_INET, 0)
    current = [
        route
        for route in routes(family)
        if (route.destination, route.table, route.metric) == ("", table, metric)
    ]
    if current != [Route("", index, gateway, table, metric, "")]:
        with iproute(operation) as ip:
            ip.route("replace", dst="default", gateway=gateway, oif=index, table=table)


def has_egress_rule(in_link: str) -> bool:
    """Return whether the rule added by `set_egress_route` exists."""
    with Netlink(netlink.ROUTE) as nl:
        rules = (attributes(item[12:]) for item in nl.dump(_GET_RULE, struct.pack("=B11x", socket.AF_INET)))
        return any(
            netlink.read_string(rule.get(3, b"")) == in_link and read_uint(rule.get(15)) == _EGRESS_TABLE
            for rule in rules
        )


def read_sysctl(path: str) -> str:
    """Read a sysctl below /proc/sys/net. Return "" if it cannot be read."""
    try:
        with open(f"/proc/sys/net/{path}", "rb", buffering=0) as file:  # text mode doubles the system calls
            return file.read(4096).decode().strip()
    except OSError:
        return ""


def write_sysctl(path: str, value: str) -> None:
    """Write a sysctl below /proc/sys/net. Raises NetworkError."""
    if read_sysctl(path) == value:
        return
    try:
        (Path("/proc/sys/net") / path).write_text(value)
    except OSError as error:
        raise NetworkError(f"cannot set sysctl net/{path} to {value}: {error.strerror}") from None


def format_address(payload: bytes | None) -> str:
    """Return the address in a netlink attribute, or "" if that is absent."""
    return str(ipaddress.ip_address(payload)) if payload else ""
