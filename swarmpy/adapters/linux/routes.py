"""Addresses, routes and settings of the thread's namespace.

What belongs here: reading and setting them. What does not: which ones are wanted (adapters/nftables/policy_routing.py, veth.py, adapters/nftables/mesh.py).

The routing mesh's routes and rule are set with pyroute2. The dumps and `route_body` use raw netlink: they
handle whole tables, and all but `sent_out` are on a container's start path. `sent_out` runs several times in
each mesh update.
"""

from __future__ import annotations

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
from swarmpy.ports import FabricError

NEW_ROUTE, DELETE_ROUTE, _GET_ROUTE = 24, 25, 26
_GET_ADDRESS = 22
_CLONED = 0x200
_LOCAL = 2
"""The kind of routes to this host itself."""
MAIN = 254
_DEFAULT_METRIC6 = 1024
_GET_RULE = 34
_OUT, _OUT_PRIORITY = 0x53000000, 20_000
"""Table and priority of `set_way_out`; see adapters/nftables/policy_routing.py."""


class Address(NamedTuple):
    """An address of a link."""

    link: int
    address: str
    prefix: int


class Route(NamedTuple):
    """A route: destination as CIDR ("" for the default one), link, gateway, table, metric, own address."""

    destination: str
    link: int
    gateway: str
    table: int
    metric: int
    source: str


def addresses() -> list[Address]:
    """All IPv4 and IPv6 addresses."""
    with Netlink(netlink.ROUTE) as kernel:
        found = []
        for answer in kernel.dump(_GET_ADDRESS, bytes(8)):
            _, prefix, _, _, link = struct.unpack_from("=BBBBI", answer)
            parts = attributes(answer[8:])
            address = parts.get(2) or parts.get(1)
            if address:
                found.append(Address(link, str(ipaddress.ip_address(address)), prefix))
        return found


def link_with(address: str) -> str:
    """Name of the link that has this address, "" for none."""
    for one in addresses():
        if one.address == address:
            with suppress(OSError):
                return socket.if_indextoname(one.link)
    return ""


def of_interfaces(names: Iterable[str]) -> dict[str, tuple[str, ...]]:
    """Each interface's addresses, without those that mean something on one link only; () where it is not."""
    links: dict[str, int] = {}
    for name in names:
        with suppress(OSError):
            links[name] = socket.if_nametoindex(name)
    held = addresses() if links else []
    return {
        name: tuple(sorted({one.address for one in held
                            if one.link == links.get(name) and not one.address.startswith("fe80:")}))
        for name in names
    }  # fmt: skip


def families() -> tuple[int, ...]:
    """IPv4, and IPv6 where the kernel has it."""
    return (socket.AF_INET, socket.AF_INET6) if Path("/proc/sys/net/ipv6").exists() else (socket.AF_INET,)


def routes(family: int = socket.AF_INET) -> list[Route]:
    """All unicast routes of an IP version."""
    with Netlink(netlink.ROUTE) as kernel:
        found = []
        for answer in kernel.dump(_GET_ROUTE, struct.pack("=B11x", family)):
            of, length, _, _, table, _, _, kind, flags = struct.unpack_from("=8BI", answer)
            if kind != 1 or of != family or flags & _CLONED:
                continue
            parts = attributes(answer[12:])
            target = parts.get(1, bytes(4 if family == socket.AF_INET else 16))
            number = read_uint(parts.get(15)) or table
            found.append(Route(f"{_address(target)}/{length}" if length else "", read_uint(parts.get(4)),
                               _address(parts.get(5)), number, read_uint(parts.get(6)),
                               _address(parts.get(7))))  # fmt: skip
        return found


def keeps_all(table: int, family: int) -> bool:
    """Whether a table sends whatever is not known to this host itself."""
    with Netlink(netlink.ROUTE) as kernel:
        for answer in kernel.dump(_GET_ROUTE, struct.pack("=B11x", family)):
            of, length, _, _, short, _, _, kind, _ = struct.unpack_from("=8BI", answer)
            number = read_uint(attributes(answer[12:]).get(15)) or short
            if (of, length, kind, number) == (family, 0, _LOCAL, table):
                return True
    return False


def route_body(table: int, gateway: str, link: int, source: str = "") -> bytes:
    """A default route, as the body of a message. `source` is the address to speak from, "" for any."""
    hop = ipaddress.ip_address(gateway)
    family = socket.AF_INET if hop.version == 4 else socket.AF_INET6
    # protocol 4 is static, scope 0 the universe, type 1 unicast
    head = struct.pack("=8BI", family, 0, 0, 0, table if table < 256 else 0, 4, 0, 1, 0)
    body = head + u32(15, table) + u32(4, link) + attribute(5, hop.packed)
    return body + (attribute(7, ipaddress.ip_address(source).packed) if source else b"")


def set_default(gateway: str, link: str) -> None:
    """Make this the default route. Raises FabricError."""
    _replace_default(MAIN, gateway, link, "the default route")


def set_way_out(arriving: str, gateway: str, link: str) -> None:
    """All that comes by one link, and is not for this host, leaves by another, whatever other routes say.
    Raises FabricError."""
    _replace_default(_OUT, gateway, link, "the way out")
    if not sent_out(arriving):
        with iproute("the rule of the way out") as ip:
            ip.rule("add", iifname=arriving, priority=_OUT_PRIORITY, table=_OUT)


def _replace_default(table: int, gateway: str, link: str, what: str) -> None:
    """Set a table's default route. Every mesh update calls this, and checking is cheaper than setting."""
    index = socket.if_nametoindex(link)
    family, metric = (socket.AF_INET6, _DEFAULT_METRIC6) if ":" in gateway else (socket.AF_INET, 0)
    current = [
        one for one in routes(family) if (one.destination, one.table, one.metric) == ("", table, metric)
    ]
    if current != [Route("", index, gateway, table, metric, "")]:
        with iproute(what) as ip:
            ip.route("replace", dst="default", gateway=gateway, oif=index, table=table)


def sent_out(arriving: str) -> bool:
    """Whether there is the rule of `set_way_out`."""
    with Netlink(netlink.ROUTE) as kernel:
        held = (attributes(one[12:]) for one in kernel.dump(_GET_RULE, struct.pack("=B11x", socket.AF_INET)))
        return any(
            netlink.read_string(one.get(3, b"")) == arriving and read_uint(one.get(15)) == _OUT
            for one in held
        )


def switch(path: str) -> str:
    """A setting below /proc/sys/net, "" where there is none."""
    try:
        return (Path("/proc/sys/net") / path).read_text().strip()
    except OSError:
        return ""


def set_switch(path: str, value: str) -> None:
    """Change a setting below /proc/sys/net. Raises FabricError."""
    if switch(path) == value:
        return
    try:
        (Path("/proc/sys/net") / path).write_text(value)
    except OSError as error:
        raise FabricError(f"the setting net/{path} cannot be set to {value}: {error.strerror}") from None


def _address(payload: bytes | None) -> str:
    return str(ipaddress.ip_address(payload)) if payload else ""
