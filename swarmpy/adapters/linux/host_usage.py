"""The listening sockets, addresses and routes of the calling thread's network namespace.

Sockets come from sock_diag, which filters by state in the kernel, so connections cost nothing. Finding a
socket's process means walking /proc, which is done once per socket. All of this blocks: use a worker thread.
"""

import errno
import os
import re
import socket
import struct
import time
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

from swarmpy.adapters.linux import ip_config, netlink, sock_diag
from swarmpy.adapters.linux.netlink import Netlink
from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.model.network.tunnels import DEVICE
from swarmpy.ports import HostSocket

MIN_EPHEMERAL_AGE = 60.0
"""Seconds for which a UDP socket on an ephemeral port must stay open to count as a server's."""
MESH_LINK = "gwi"
_TCP_LISTEN, _TCP_CLOSE = 10, 7
_QUERIES = (("tcp", socket.IPPROTO_TCP, _TCP_LISTEN), ("udp", socket.IPPROTO_UDP, _TCP_CLOSE))
"""Protocols and the state of their server sockets. An unconnected UDP socket is in TCP_CLOSE."""
_DIAG_REPLY = struct.Struct("=4x2s2x16s44xI")
"""struct inet_diag_msg: local port (big-endian), local address and inode."""
_CONTAINER_ID = re.compile(r"[0-9a-f]{64}")

_Socket = tuple[str, str, int, int]
"""Protocol, address, port and inode."""
_Owner = tuple[str, str]
"""Program name and container ID."""


class SocketScanner:
    """Lists the server sockets of other processes, remembering their owners between scans."""

    def __init__(self) -> None:
        self._owners: dict[int, _Owner | None] = {}
        """By inode; None for this process's own sockets."""
        self._first_seen: dict[_Socket, float] = {}

    def scan(self) -> list[HostSocket]:
        """Return the current sockets. Raises OSError."""
        now = time.monotonic()
        ephemeral = _ephemeral_ports()
        self._first_seen = first_seen = {item: self._first_seen.get(item, now) for item in _dump_sockets()}
        servers = [
            (protocol, address, port, inode)
            for (protocol, address, port, inode), since in first_seen.items()
            if protocol == "tcp" or port not in ephemeral or now - since >= MIN_EPHEMERAL_AGE
        ]
        inodes = {inode for *_, inode in servers}
        known = self._owners
        known = known | _find_owners(inodes - known.keys())
        self._owners = {inode: known[inode] for inode in inodes}
        return [
            HostSocket(protocol, address, port, *owner)
            for protocol, address, port, inode in servers
            if (owner := known[inode]) is not None
        ]


def read_network() -> tuple[list[HostAddress], list[HostRoute]]:
    """Return the addresses and the routes of all tables, except swarmpy's own. Raises OSError."""

    @cache
    def name(link: int) -> str:
        try:
            return socket.if_indextoname(link)
        except OSError:  # just removed, or a route with several next hops
            return ""

    addresses = [HostAddress(name(item.link), item.address) for item in ip_config.addresses()]
    subnets = [
        HostRoute(route.destination, name(route.link))
        for family in ip_config.families()
        for route in ip_config.routes(family)
        if route.destination
    ]
    return (
        [item for item in addresses if item.interface not in ("", MESH_LINK, DEVICE)],
        [item for item in subnets if item.interface not in (MESH_LINK, DEVICE)],
    )


def _ephemeral_ports() -> range:
    low, high = (ip_config.read_sysctl("ipv4/ip_local_port_range") or "32768 60999").split()
    return range(int(low), int(high) + 1)


def _dump_sockets() -> Iterator[_Socket]:
    """Yield the server sockets. A protocol whose diag module the kernel lacks has none."""
    with Netlink(netlink.SOCK_DIAG) as diag:
        for name, protocol, state in _QUERIES:
            for family in ip_config.families():
                request = sock_diag.request(family, protocol, 1 << state)
                for reply in diag.dump(
                    sock_diag.BY_FAMILY, request, ignore=(errno.ENOENT,), best_effort=True
                ):
                    port, address, inode = _DIAG_REPLY.unpack_from(reply)
                    yield name, sock_diag.format_address(family, address), int.from_bytes(port, "big"), inode


def _find_owners(inodes: set[int]) -> dict[int, _Owner | None]:
    """Return each socket's owner: None for this process, and empty names if no process has the socket."""
    owners: dict[int, _Owner | None] = dict.fromkeys(inodes, ("", ""))
    missing = {f"socket:[{inode}]": inode for inode in inodes}
    if not missing:
        return owners
    namespace = os.readlink("/proc/thread-self/ns/net")
    own = os.getpid()
    # Highest PID first: a new socket tends to belong to a new process, and a daemon is a better name than
    # the systemd that passed it the socket.
    for pid in (own, *sorted((int(name) for name in os.listdir("/proc") if name.isdigit()), reverse=True)):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it exited, or is hidden
            if pid == own or os.readlink(f"/proc/{pid}/ns/net") == namespace:
                for target in missing.keys() & descriptors(pid):
                    owner = None if pid == own else _identify(pid)
                    owners[missing.pop(target)] = owner
        if not missing:
            break
    return owners


def descriptors(pid: int) -> set[str]:
    """Return what a process has open, such as "socket:[INODE]". Raises OSError."""
    targets: set[str] = set()
    for name in os.listdir(f"/proc/{pid}/fd"):
        with suppress(FileNotFoundError):
            targets.add(os.readlink(f"/proc/{pid}/fd/{name}"))
    return targets


def _identify(pid: int) -> _Owner:
    program, cgroups = (
        Path(f"/proc/{pid}/{name}").read_text(errors="replace") for name in ("comm", "cgroup")
    )
    containers = _CONTAINER_ID.findall(cgroups)
    return program.strip(), containers[-1] if containers else ""
