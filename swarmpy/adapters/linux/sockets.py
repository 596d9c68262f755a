"""ports.Sockets via /proc: the listening TCP ports in a process's network namespace.

/proc/PID/net/tcp and tcp6 list the sockets of the container's namespace, or of the host's for a container on
the host network. Listeners come first (Documentation/networking/proc_net_tcp.rst), so reading stops before
the connections, which may be numerous. Any read may still walk the host-wide socket table, which takes 5 ms
on a host with 24 GiB, so unnecessary reads are avoided.
"""

from __future__ import annotations

import asyncio
import errno
import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address

from swarmpy.adapters.linux import host_usage, http_probe, ip_config
from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.model.route_probes import Answer, Probe
from swarmpy.ports import HostSocket

TABLES = ("tcp", "tcp6")
_LISTEN = b"0A"
_RESOURCE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""Local resource shortages, which reveal nothing about the inspected process."""


class ProcSockets:
    """Implements ports.Sockets."""

    def __init__(self) -> None:
        self._host_scanner = host_usage.SocketScanner()

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return the requested ports that have a listener, by PID."""
        return await asyncio.to_thread(_scan, dict(ports_by_pid))

    async def probe(self, pid: int, probe: Probe) -> Answer:
        """Send an HTTP request from the process's namespace."""
        return await http_probe.ask(pid, probe)

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the addresses of `interfaces` in this process's namespace."""
        return await asyncio.to_thread(ip_config.interface_addresses, interfaces)

    async def host_sockets(self) -> list[HostSocket]:
        """Return other processes' server sockets in this process's namespace."""
        return await asyncio.to_thread(self._host_scanner.scan)

    async def host_network(self) -> tuple[list[HostAddress], list[HostRoute]]:
        """Return the addresses and routes of this process's namespace."""
        return await asyncio.to_thread(host_usage.read_network)


def _scan(ports_by_pid: Mapping[int, frozenset[int]]) -> dict[int, frozenset[int]]:
    found: dict[int, frozenset[int]] = {}
    for pid, ports in ports_by_pid.items():
        try:
            found[pid] = _listening_ports(pid, ports)
        except OSError as error:
            if error.errno in _RESOURCE_ERRNOS:
                found[pid] = frozenset()  # otherwise the process has exited or access is denied
    return found


def _listening_ports(pid: int, ports: frozenset[int]) -> frozenset[int]:
    """Return the TCP ports among `ports` that have a non-loopback listener. Raises OSError."""
    missing = set(ports)
    for table in TABLES:
        try:
            with open(f"/proc/{pid}/net/{table}", "rb") as lines:
                if missing:
                    next(lines, b"")  # header line
                    missing.difference_update(_parse_listeners(lines))
        except FileNotFoundError:
            if table == TABLES[0]:
                raise  # the process is gone; a missing tcp6 only means no IPv6
    return ports - missing


def _parse_listeners(lines: Iterator[bytes]) -> Iterator[int]:
    for line in lines:
        _, local, _, state, *_ = line.split(None, 4)
        if state != _LISTEN:
            return
        address, _, port = local.partition(b":")
        if not _is_loopback(address):
            yield int(port, 16)


def _is_loopback(text: bytes) -> bool:
    """Return whether a /proc address (hex 32-bit words in host byte order) is a loopback address."""
    words = (int(text[at : at + 8], 16) for at in range(0, len(text), 8))
    address: IPv4Address | IPv6Address | None = ip_address(
        b"".join(struct.pack("=I", word) for word in words)
    )
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return address is not None and address.is_loopback
