"""ports.Sockets via /proc: the listening TCP ports in a process's network namespace.

/proc/PID/net/tcp and tcp6 list the sockets of the container's namespace, or of the host's for a container on
the host network. Listeners come first (Documentation/networking/proc_net_tcp.rst), so reading stops before
the connections, which may be numerous. Any read may still walk the host-wide socket table, which takes 5 ms
on a host with 24 GiB, so unnecessary reads are avoided.
"""

import asyncio
import errno
import os
import re
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import replace
from ipaddress import IPv4Address, IPv6Address, ip_address
from itertools import takewhile

from swarmpy.adapters.linux import activity, host_usage, http_probe, ip_config
from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.model.route_probes import NOT_ASKED, Answer, Probe
from swarmpy.model.streams.activity import Activity
from swarmpy.ports import HostSocket, NetworkError

TABLES = ("tcp", "tcp6")
_UDP_TABLES = ("udp", "udp6")
_LISTEN, _UNCONNECTED = b"0A", b"07"
_FIRST_EPHEMERAL_PORT = 32768
"""Linux's default. A UDP socket on such a port is taken for a client's."""
_UNIX_LISTENER = re.compile(rb"\w+: \w+ \w+ 00010000 \w+ \w+ +\d+ [^@]")
"""Matches a line of /proc/PID/net/unix for a listening socket (the flag __SO_ACCEPTCON) that has a path.
Abstract names are left out, because no other container can reach them.
"""
_RESOURCE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Local resource shortages, which reveal nothing about the inspected process."""


class ProcSockets:
    """Implements ports.Sockets.

    `can_redirect` returns whether the proxies can reach a task's listener whichever of the task's IPv4
    addresses it is bound to. That function may block.
    """

    def __init__(self, can_redirect: Callable[[], bool] = lambda: False) -> None:
        self._can_redirect = can_redirect
        self._host_scanner = host_usage.SocketScanner()

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return the requested ports that have a listener, by PID."""
        return await asyncio.to_thread(_scan, dict(ports_by_pid))

    async def count_listeners(self, pid: int) -> int | None:
        """See `Sockets.count_listeners`."""
        try:
            return await asyncio.to_thread(_count_listeners, pid)
        except OSError:
            return None

    async def is_server(self, pid: int, *, shares_network: bool) -> bool:
        """See `Sockets.is_server`."""
        try:
            return await asyncio.to_thread(_is_server, pid, shares_network=shares_network)
        except OSError:
            return False

    async def activity(self, pid: int) -> Activity | None:
        """See `Sockets.activity`."""
        try:
            return await asyncio.to_thread(activity.read, pid)
        except OSError:
            return None

    async def probe(self, pid: int, probe: Probe) -> Answer:
        """Send an HTTP request from the process's namespace, to the listener that a proxy would reach."""
        answer = await _send(pid, probe)
        if answer not in (http_probe.REFUSED, NOT_ASKED):
            return answer
        try:
            bound = await asyncio.to_thread(_bound_addresses, pid, probe.port)
            can_redirect = await asyncio.to_thread(self._can_redirect)
        except OSError, NetworkError:  # the next probe tries again
            return answer
        if not bound or any(one.is_unspecified or str(one) == probe.address for one in bound):
            return answer  # it may have opened the port just now
        if can_redirect and bound[0].version == 4:
            return await _send(pid, replace(probe, address=str(bound[0])))
        return replace(answer, unreachable_listener=str(bound[0]))

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the addresses of `interfaces` in this process's namespace."""
        return await asyncio.to_thread(ip_config.interface_addresses, interfaces)

    async def host_sockets(self) -> list[HostSocket]:
        """Return other processes' server sockets in this process's namespace."""
        return await asyncio.to_thread(self._host_scanner.scan)

    async def host_network(self) -> tuple[list[HostAddress], list[HostRoute]]:
        """Return the addresses and routes of this process's namespace."""
        return await asyncio.to_thread(host_usage.read_network)


async def _send(pid: int, probe: Probe) -> Answer:
    return NOT_ASKED if probe.passive else await http_probe.ask(pid, probe)


def _scan(ports_by_pid: Mapping[int, frozenset[int]]) -> dict[int, frozenset[int]]:
    found: dict[int, frozenset[int]] = {}
    for pid, ports in ports_by_pid.items():
        try:
            found[pid] = _listening_ports(pid, ports)
        except OSError as error:
            if error.errno in _RESOURCE_ERRNOS:
                # A local shortage must not look like an exit. After any other error, the PID is left out,
                # because the process has exited or access is denied.
                found[pid] = frozenset()
    return found


def _listening_ports(pid: int, ports: frozenset[int]) -> frozenset[int]:
    """Return the TCP ports among `ports` that have a non-loopback listener. Raises OSError."""
    missing = set(ports)
    os.stat(f"/proc/{pid}/net/{TABLES[0]}")  # raises if the process is gone, even if no port is asked for
    for table in TABLES:
        if missing:
            missing.difference_update(port for _, port in _listeners(pid, table))
    return ports - missing


def _count_listeners(pid: int) -> int:
    ports = {port for table in TABLES for _, port in _listeners(pid, table)}
    with open(f"/proc/{pid}/net/unix", "rb") as lines:
        return len(ports) + int(any(map(_UNIX_LISTENER.match, lines)))


def _is_server(pid: int, *, shares_network: bool) -> bool:
    """Return whether the process's container has a server socket; see `Sockets.is_server`. Raises OSError.

    With `shares_network`, only the sockets of the container's own processes count. Those are the processes in
    its mount namespace.
    """
    inodes = [inode for address, inode in _server_sockets(pid) if shares_network or not address.is_loopback]
    with open(f"/proc/{pid}/net/unix", "rb") as lines:
        inodes += (int(line.split()[6]) for line in lines if _UNIX_LISTENER.match(line))
    if not (inodes and shares_network):
        return bool(inodes)
    listeners = {f"socket:[{inode}]" for inode in inodes}
    mounts = os.readlink(f"/proc/{pid}/ns/mnt")
    for other in map(int, filter(str.isdecimal, os.listdir("/proc"))):
        with suppress(FileNotFoundError, ProcessLookupError, PermissionError):  # it exited, or is hidden
            if os.readlink(f"/proc/{other}/ns/mnt") == mounts and listeners & host_usage.descriptors(other):
                return True
    return False


def _server_sockets(pid: int) -> Iterator[tuple[IPv4Address | IPv6Address, int]]:
    """Return the address and inode of each TCP listener and UDP server in the process's namespace."""
    rows: list[list[bytes]] = []
    for table in TABLES:  # listeners come first
        rows += takewhile(lambda row: row[3] == _LISTEN, _rows(pid, table))
    for table in _UDP_TABLES:
        rows += filter(_is_udp_server, _rows(pid, table))
    return ((_parse_address(row[1].partition(b":")[0]), int(row[9])) for row in rows)


def _is_udp_server(row: list[bytes]) -> bool:
    return row[3] == _UNCONNECTED and int(row[1].partition(b":")[2], 16) < _FIRST_EPHEMERAL_PORT


def _rows(pid: int, table: str) -> Iterator[list[bytes]]:
    """Yield the fields of each socket in a table. A host without IPv6 lacks some tables."""
    with suppress(FileNotFoundError), open(f"/proc/{pid}/net/{table}", "rb") as lines:
        next(lines, b"")  # header line
        yield from map(bytes.split, lines)


def _bound_addresses(pid: int, port: int) -> list[IPv4Address | IPv6Address]:
    """Return the non-loopback addresses that listen on a TCP port, IPv4 first. Raises OSError."""
    found = (address for table in TABLES for address, number in _listeners(pid, table) if number == port)
    return sorted(found, key=lambda address: (address.version, str(address)))


def _listeners(pid: int, table: str) -> Iterator[tuple[IPv4Address | IPv6Address, int]]:
    """Yield the address and port of each non-loopback listener in one of `TABLES`. Raises OSError."""
    try:
        with open(f"/proc/{pid}/net/{table}", "rb") as lines:
            next(lines, b"")  # header line
            yield from _parse_listeners(lines)
    except FileNotFoundError:
        if table == TABLES[0]:
            raise  # the process is gone; a missing tcp6 only means no IPv6


def _parse_listeners(lines: Iterator[bytes]) -> Iterator[tuple[IPv4Address | IPv6Address, int]]:
    for line in lines:
        _, local, _, state, *_ = line.split(None, 4)
        if state != _LISTEN:
            return
        text, _, port = local.partition(b":")
        address = _parse_address(text)
        if not address.is_loopback:
            yield address, int(port, 16)


def _parse_address(text: bytes) -> IPv4Address | IPv6Address:
    """Parse a /proc address: hex 32-bit words in host byte order. An IPv4-mapped one is returned as IPv4."""
    words = (int(text[at : at + 8], 16) for at in range(0, len(text), 8))
    address = ip_address(b"".join(struct.pack("=I", word) for word in words))
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        return address.ipv4_mapped
    return address
