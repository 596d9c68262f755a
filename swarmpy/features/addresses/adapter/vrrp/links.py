"""Finds the interface for a floating address, and the address on the interfaces. Blocking."""

import errno
import fcntl
import ipaddress
import re
import socket
import struct
from contextlib import suppress

from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.interfaces import SCOPE_GLOBAL
from swarmpy.adapters.linux.iproute import iproute
from swarmpy.features.addresses.port.vrrp import Link

_LOCAL_BRIDGE = re.compile(r"docker.*|br-[0-9a-f]{12}|virbr\d+|gwi")
"""Interfaces that have the same subnet on every node, but lead only to its own guests."""
_LINK_LOCAL = ipaddress.ip_network("fe80::/10")
_SIOCGIFFLAGS = 0x8913
_IFF_UP, _IFF_BROADCAST, _IFF_RUNNING, _IFF_NOARP = 0x1, 0x2, 0x40, 0x80


def locate(address: str) -> Link | None:
    """Return the Ethernet link on which the address is a neighbour, preferring the longest prefix.

    In IPv6 the source is the link-local address, as VRRP prescribes. Global ones may be temporary.
    """
    target = ipaddress.ip_address(address)
    routes = ip_config.routes(socket.AF_INET if target.version == 4 else socket.AF_INET6)
    direct = [route for route in routes if route.destination and not route.gateway]
    direct.sort(key=lambda route: (-ipaddress.ip_network(route.destination).prefixlen, route.metric))
    for route in direct:
        subnet = ipaddress.ip_network(route.destination)
        if target not in subnet or subnet.num_addresses == 1:
            continue
        interface = _shared_interface(route.link)
        sources = subnet if target.version == 4 else _LINK_LOCAL
        own = [item for item in ip_config.addresses() if item.link == route.link]
        for item in sorted(own, key=lambda item: item.prefix):  # floating addresses have the longest
            if interface and ipaddress.ip_address(item.address) in sources:
                return Link(interface, item.address, str(subnet), route.link)
    return None


def _shared_interface(index: int) -> str:
    """Return a link's name if it has a carrier and finds its neighbours by broadcast, and otherwise ""."""
    with suppress(OSError), socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        name = socket.if_indextoname(index)
        reply = fcntl.ioctl(sock, _SIOCGIFFLAGS, struct.pack("40s", name.encode()))
        (flags,) = struct.unpack_from("H", reply, 16)
        needed = _IFF_UP | _IFF_BROADCAST | _IFF_RUNNING
        if flags & (needed | _IFF_NOARP) == needed and not _LOCAL_BRIDGE.fullmatch(name):
            return name
    return ""


def is_local(address: str) -> bool:
    """Return whether an interface has the address. Binding to it would not tell with ip_nonlocal_bind."""
    return any(item.address == address for item in ip_config.addresses(SCOPE_GLOBAL))


def remove_address(address: str) -> None:
    """Remove the address where it has the full prefix length, which is how keepalived adds it."""
    for item in ip_config.addresses(SCOPE_GLOBAL):
        if (item.address, item.prefix) == (address, ipaddress.ip_address(address).max_prefixlen):
            with iproute(f"remove {address}", ignore=(errno.EADDRNOTAVAIL, errno.ENODEV)) as ip:
                ip.addr("del", index=item.link, address=address, prefixlen=item.prefix)
