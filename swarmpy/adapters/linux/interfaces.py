"""Lookup of the host's IP addresses."""

import asyncio
import errno
import socket
from collections.abc import Callable
from contextlib import suppress

from swarmpy.adapters.linux import ip_config, netlink

SCOPE_GLOBAL = 0
_CHANGES = 0x1 | 0x10 | 0x40 | 0x80 | 0x100 | 0x400 | 0x40000
"""rtnetlink groups, as a mask: links, and the addresses, routes and rules of IPv4 and IPv6."""


def has_address(address: str) -> bool:
    """Return whether `address` is local to this host.

    Binding a socket is faster than netlink, which would list the links of all containers. With
    net.ipv4.ip_nonlocal_bind set, every address counts as local.
    """
    try:
        with socket.socket(_family(address), socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


async def wait_for_change(has_changed: Callable[[], bool]) -> None:
    """Implements `NetworkWait`. It returns at once if the kernel's notifications cannot be read."""
    with suppress(OSError), netlink.open_socket(netlink.ROUTE, socket.SOCK_NONBLOCK) as notifications:
        notifications.bind((0, _CHANGES))
        if not has_changed():
            await asyncio.get_running_loop().sock_recv(notifications, 1)


def has_interface(name: str) -> bool:
    """Return whether this host has a link with that name."""
    try:
        return bool(socket.if_nametoindex(name))
    except OSError:
        return False


def source_address_for(host: str) -> str:
    """Return the source address used to reach `host`, or "" if there is no route. Sends no packets."""
    try:
        with socket.socket(_family(host), socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def interfaces() -> list[tuple[str, str]]:
    """Return (interface, address) for each global unicast address."""
    found = []
    for item in ip_config.addresses(SCOPE_GLOBAL):
        with suppress(OSError):  # the link was just removed
            found.append((socket.if_indextoname(item.link), item.address))
    return found
