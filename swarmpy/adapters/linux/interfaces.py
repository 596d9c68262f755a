"""Lookup of the host's IP addresses."""

from __future__ import annotations

import errno
import socket
from contextlib import suppress

from swarmpy.adapters.linux import ip_config

SCOPE_GLOBAL = 0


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
