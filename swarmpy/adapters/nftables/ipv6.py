"""Host settings for publishing ports over IPv6: forwarding, and a return route to ::1.

When the mesh is removed, `disable_forwarding` reverts forwarding. The route disappears with the veth pair.

- Forwarding is one switch for all links. With it on, the host ignores router advertisements and loses what it
  learned from them. Links that accepted advertisements and may depend on them get accept_ra=2.
- The kernel accepts a packet for ::1 only on a link with a local route to ::1, so replies from the ingress
  namespace need that route on the veth. The kernel's check on packets from the wire runs earlier and still
  applies.

The route dumps use raw netlink: they read all of the host's routes on each mesh update. The rest uses
pyroute2.
"""

import errno
import ipaddress
import socket
import struct
from contextlib import suppress

from swarmpy.adapters.linux import ip_config, netlink
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.adapters.linux.netlink import Netlink, attributes
from swarmpy.adapters.nftables.mesh_rules import OUTER

_FORWARDING = "ipv6/conf/all/forwarding"
_LOCAL_TABLE, _LOCAL_ROUTE, _RTPROT_RA = 255, 2, 9
_LOOPBACK = ipaddress.IPv6Address("::1").packed
_METRIC = 2048
"""Higher than the metric of the kernel's route to ::1, so other traffic keeps using that one."""
_GET_ROUTE = 26


def is_reachable() -> bool:
    """Return whether the host has a routable IPv6 address on a link other than the mesh's veth."""
    return bool(_global_links() - {_outer_index()})


def is_mesh_enabled() -> bool:
    """Return whether the mesh's veth pair carries IPv6."""
    return _outer_index() in _global_links()


def is_forwarding() -> bool:
    """Return whether IPv6 forwarding is enabled."""
    return ip_config.read_sysctl(_FORWARDING) == "1"


def enable_forwarding() -> None:
    """Enable IPv6 forwarding and add the return route to ::1. Raises NetworkError."""
    for name in _link_names((_global_links() | _ra_links()) - {_outer_index()}):
        if [ip_config.read_sysctl(f"ipv6/conf/{name}/{item}") for item in ("accept_ra", "forwarding")] == [
            "1",
            "0",
        ]:
            ip_config.write_sysctl(f"ipv6/conf/{name}/accept_ra", "2")
    ip_config.write_sysctl(f"ipv6/conf/{OUTER}/accept_ra", "0")
    ip_config.write_sysctl(_FORWARDING, "1")
    outer = _outer_index()
    if outer not in _loopback_route_links():
        with iproute("add the return route to ::1", ignore=(errno.EEXIST,)) as ip:
            # "add" would fail if another link had a route to ::1 with this metric.
            ip.route("append", dst="::1/128", type="local", table=_LOCAL_TABLE, oif=outer, priority=_METRIC)


def disable_forwarding() -> None:
    """Disable IPv6 forwarding, unless a bridge has a routable IPv6 address and so may be a gateway.

    Raises NetworkError.
    """
    if not any(map(_is_bridge, _global_links())):
        ip_config.write_sysctl(_FORWARDING, "0")


def environment() -> tuple[object, ...]:
    """Return the current IPv6 settings, for drift detection."""
    outer = _outer_index()
    return (
        is_reachable(),
        is_mesh_enabled() and (ip_config.read_sysctl(_FORWARDING), outer in _loopback_route_links()),
    )


def _global_links() -> set[int]:
    """Return the indexes of links with an IPv6 address that is neither link-local nor loopback."""
    found = ((address.link, ipaddress.ip_address(address.address)) for address in ip_config.addresses())
    return {link for link, one in found if one.version == 6 and not one.is_link_local and not one.is_loopback}


def _is_bridge(index: int) -> bool:
    kind: str | None = None
    with iproute("read a link's type", ignore=(errno.ENODEV,)) as ip:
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
    """Return the indexes of links with a default route learned from router advertisements."""
    found = set()
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", socket.AF_INET6)):
            family = reply[0]
            length = reply[1]
            protocol = reply[5]
            link = attributes(reply[12:]).get(4, b"")
            if (family, length, protocol) == (socket.AF_INET6, 0, _RTPROT_RA) and len(link) == 4:
                found.add(struct.unpack("=I", link)[0])
    return found


def _loopback_route_links() -> set[int]:
    """Return the indexes of links with a local route to ::1."""
    found = set()
    with Netlink(netlink.ROUTE) as nl:
        for reply in nl.dump(_GET_ROUTE, struct.pack("=B11x", socket.AF_INET6)):
            family = reply[0]
            length = reply[1]
            kind = reply[7]
            attrs = attributes(reply[12:])
            if (family, length, kind) == (socket.AF_INET6, 128, _LOCAL_ROUTE) and attrs.get(1) == _LOOPBACK:
                found.add(struct.unpack("=I", attrs.get(4, bytes(4)))[0])
    return found
