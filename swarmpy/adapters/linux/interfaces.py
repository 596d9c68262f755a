"""The machine's addresses, by netlink. What does not belong here: choosing among them (node/addresses)."""

from __future__ import annotations

import errno
import socket
from concurrent.futures import ThreadPoolExecutor

from swarmpy.adapters.linux.iproute import iproute

SCOPE_GLOBAL = 0


def has_address(address: str) -> bool:
    """Whether the IP address is this machine's. Netlink would list the links of all containers for that; a
    socket at the address tells it at once (where net.ipv4.ip_nonlocal_bind is set, every address is)."""
    try:
        with socket.socket(_family(address), socket.SOCK_DGRAM) as probe:
            probe.bind((address, 0))
    except OSError as error:
        return error.errno != errno.EADDRNOTAVAIL
    return True


def source_address_for(host: str) -> str:
    """The IP address of this machine that the other one sees; "" without a route to it. Nothing is sent."""
    try:
        with socket.socket(_family(host), socket.SOCK_DGRAM) as probe:
            probe.connect((host, 9))
            return str(probe.getsockname()[0])
    except OSError:
        return ""


def _family(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def interfaces() -> list[tuple[str, str]]:
    """(interface, address) of each global unicast address.

    Netlink sockets of pyroute2 bring an event loop of their own, which cannot run inside a running one.
    """
    with ThreadPoolExecutor(max_workers=1) as pool:
        return pool.submit(_dump_addresses).result()


def _dump_addresses() -> list[tuple[str, str]]:
    with iproute("listing the addresses of this machine") as netlink:
        names = {link["index"]: link.get_attr("IFLA_IFNAME") for link in netlink.get_links()}
        found: list[tuple[str, str]] = []
        for entry in netlink.get_addr(scope=SCOPE_GLOBAL):
            name = str(names.get(entry["index"], ""))
            address = entry.get_attr("IFA_LOCAL") or entry.get_attr("IFA_ADDRESS")
            if name:
                found.append((name, str(address)))
    return found
