"""Lookup of the host's IP addresses."""

from __future__ import annotations

import errno
import socket
from concurrent.futures import ThreadPoolExecutor

from swarmpy.adapters.linux.iproute import iproute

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
    """Return (interface, address) for each global unicast address.

    Runs on a thread because pyroute2 has its own event loop, which cannot start inside a running one.
    """
    with ThreadPoolExecutor(max_workers=1) as pool:
        return pool.submit(_dump_addresses).result()


def _dump_addresses() -> list[tuple[str, str]]:
    with iproute("list the host's addresses") as netlink:
        names = {link["index"]: link.get_attr("IFLA_IFNAME") for link in netlink.get_links()}
        found: list[tuple[str, str]] = []
        for entry in netlink.get_addr(scope=SCOPE_GLOBAL):
            name = str(names.get(entry["index"], ""))
            address = entry.get_attr("IFA_LOCAL") or entry.get_attr("IFA_ADDRESS")
            if name:
                found.append((name, str(address)))
    return found
