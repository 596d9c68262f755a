"""What a host needs beside rules to publish ports over IPv6: forwarding, and a way back to ::1.

What belongs here: settings and routes of the host's namespace. What does not: rules (mesh_rules.py), the pair
of links (adapters/linux/veth.py). Both are undone by whom the mesh is taken away from: forwarding by `close`, the rest goes
with the links.

- *Forwarding* has one switch for all links. A host on which it is on ignores router advertisements, and loses
  what it learned from them: links that listened before, and may have something from there, go on listening.
- *::1*: the kernel takes a packet for ::1 only from the link that ::1 is on, so answers from the ingress
  namespace need it on their link too. (Its check of what comes by the wire is earlier, and stays.)

The route dumps use raw netlink: they read all of the host's routes on each mesh update. The rest uses
pyroute2.
"""

from __future__ import annotations

import errno
import ipaddress
import socket
import struct
from contextlib import suppress

from swarmpy.adapters.linux import netlink, routes
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import Netlink, attributes
from swarmpy.adapters.nftables.mesh_rules import OUTER

_FORWARDING = "ipv6/conf/all/forwarding"
_LOCAL_TABLE, _LOCAL_ROUTE, _RTPROT_RA = 255, 2, 9
_LOOPBACK = ipaddress.IPv6Address("::1").packed
_METRIC = 2048
"""Worse than that of the kernel's own route, which everything else takes."""
_GET_ROUTE = 26


def is_reachable() -> bool:
    """Whether clients may come to this host over IPv6: it has an address that others can use."""
    return bool(_global_links() - {_outer_index()})


def is_mesh_enabled() -> bool:
    """Whether the pair of links carries IPv6."""
    return _outer_index() in _global_links()


def is_forwarding() -> bool:
    """Whether the host forwards over IPv6."""
    return routes.read_sysctl(_FORWARDING) == "1"


def enable_forwarding() -> None:
    """Make the host ready. Raises FabricError."""
    for name in _link_names((_global_links() | _ra_links()) - {_outer_index()}):
        if [routes.read_sysctl(f"ipv6/conf/{name}/{item}") for item in ("accept_ra", "forwarding")] == [
            "1",
            "0",
        ]:
            routes.write_sysctl(f"ipv6/conf/{name}/accept_ra", "2")
    routes.write_sysctl(f"ipv6/conf/{OUTER}/accept_ra", "0")
    routes.write_sysctl(_FORWARDING, "1")
    outer = _outer_index()
    if outer not in _loopback_route_links():
        with iproute("the route back to ::1", ignore=(errno.EEXIST,)) as ip:
            # "add" would fail if another link had a route to ::1 with this metric.
            ip.route("append", dst="::1/128", type="local", table=_LOCAL_TABLE, oif=outer, priority=_METRIC)


def disable_forwarding() -> None:
    """Forward no more over IPv6, unless others need it: a bridge with an IPv6 address is the way out for
    what is behind it. Raises FabricError."""
    if not any(map(_is_bridge, _global_links())):
        routes.write_sysctl(_FORWARDING, "0")


def environment() -> tuple[object, ...]:
    """What is true of all that now."""
    outer = _outer_index()
    return (
        is_reachable(),
        is_mesh_enabled() and (routes.read_sysctl(_FORWARDING), outer in _loopback_route_links()),
    )


def _global_links() -> set[int]:
    """The links with IPv6 addresses that others can use."""
    found = ((address.link, ipaddress.ip_address(address.address)) for address in routes.addresses())
    return {link for link, one in found
            if one.version == 6 and not one.is_link_local and not one.is_loopback}  # fmt: skip


def _is_bridge(index: int) -> bool:
    kind: str | None = None
    with iproute("reading a link's type", ignore=(errno.ENODEV,)) as ip:
        [link] = ip.link("get", index=index)
        kind = link.get_nested("IFLA_LINKINFO", "IFLA_INFO_KIND")
    return kind == "bridge"


def _link_names(links: set[int]) -> list[str]:
    found = []
    for link in links:
        with suppress(OSError):
            found.append(socket.if_indextoname(link))
    return sorted(found)


def _outer_index() -> int:
    with suppress(OSError):
        return socket.if_nametoindex(OUTER)
    return 0


def _ra_links() -> set[int]:
    """The links by which the kernel learned default routes from advertisements."""
    found = set()
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", socket.AF_INET6)):
            family, length, protocol = reply[0], reply[1], reply[5]
            link = attributes(reply[12:]).get(4, b"")
            if (family, length, protocol) == (socket.AF_INET6, 0, _RTPROT_RA) and len(link) == 4:
                found.add(struct.unpack("=I", link)[0])
    return found


def _loopback_route_links() -> set[int]:
    """The links that ::1 is on."""
    found = set()
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", socket.AF_INET6)):
            family, length, kind = reply[0], reply[1], reply[7]
            attrs = attributes(reply[12:])
            if (family, length, kind) == (socket.AF_INET6, 128, _LOCAL_ROUTE) and attrs.get(1) == _LOOPBACK:
                found.add(struct.unpack("=I", attrs.get(4, bytes(4)))[0])
    return found
