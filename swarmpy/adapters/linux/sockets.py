"""ports.Sockets by /proc: what listens in the network namespace of a process.

/proc/PID/net/tcp and tcp6 show the sockets of the process's namespace: a container's own, or the host's for a
container on the host network. What listens comes first there (Documentation/networking/proc_net_tcp.rst), so
reading ends before the connections, of which there may be very many. But for any read the kernel may walk
through the whole machine's table of them, which takes 5 ms with 24 GiB: none is made without need.
What does not belong here: when and how often is looked (agent/tasks/readiness).
"""

from __future__ import annotations

import asyncio
import errno
import struct
from collections.abc import Iterable, Iterator, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address

from swarmpy.adapters.linux import routes

TABLES = ("tcp", "tcp6")
_LISTEN = b"0A"
_RESOURCE_ERRNOS = (errno.EMFILE, errno.ENFILE, errno.ENOMEM)
"""What this process or machine lacks, which says nothing of the process that is asked about."""


class ProcSockets:
    """ports.Sockets."""

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Which of the ports have a listener, by process id."""
        return await asyncio.to_thread(_scan, dict(ports_by_pid))

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """The addresses of this process's namespace."""
        return await asyncio.to_thread(routes.interface_addresses, interfaces)


def _scan(ports_by_pid: Mapping[int, frozenset[int]]) -> dict[int, frozenset[int]]:
    found: dict[int, frozenset[int]] = {}
    for pid, ports in ports_by_pid.items():
        try:
            found[pid] = _listening_ports(pid, ports)
        except OSError as error:
            if error.errno in _RESOURCE_ERRNOS:
                found[pid] = frozenset()  # else it ended, or we may not look
    return found


def _listening_ports(pid: int, ports: frozenset[int]) -> frozenset[int]:
    """Those of the TCP ports with a listener that others can reach. Raises OSError."""
    missing = set(ports)
    for table in TABLES:
        try:
            with open(f"/proc/{pid}/net/{table}", "rb") as lines:
                if missing:
                    next(lines, b"")  # the headings
                    missing.difference_update(_parse_listeners(lines))
        except FileNotFoundError:
            if table == TABLES[0]:
                raise  # no process; else a kernel without IPv6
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
    """Whether an address of the table, 32-bit words in the machine's own byte order, is the loopback's."""
    words = (int(text[at : at + 8], 16) for at in range(0, len(text), 8))
    address: IPv4Address | IPv6Address | None = ip_address(
        b"".join(struct.pack("=I", word) for word in words)
    )
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return address is not None and address.is_loopback
