"""The interface for inspecting listening sockets and the node's addresses and routes."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.model.route_probes import Answer, Probe
from swarmpy.model.streams.activity import Activity


@dataclass(frozen=True, slots=True)
class HostSocket:
    """A server socket in the host's network namespace.

    `program` is "" if no visible process has the socket. `container_id` is set if the process seems to run in
    a container.
    """

    protocol: str
    address: str
    port: int
    program: str = ""
    container_id: str = ""


class Sockets(Protocol):
    """Inspects the sockets and activity of containers and the host, and the node's addresses and routes."""

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return, by PID, the requested TCP ports that have a non-loopback listener in the process's
        namespace.

        A process that has exited or whose namespace is inaccessible is omitted. If descriptors or memory run
        out, it is included with no ports, so that it is not mistaken for exited.
        """

    async def count_listeners(self, pid: int) -> int | None:
        """Return the number of TCP ports with a non-loopback listener in the process's namespace, plus 1 if
        any Unix socket listens on a path. Return None if the namespace cannot be read.
        """

    async def is_server(self, pid: int, *, shares_network: bool) -> bool:
        """Return whether the process's container listens on a TCP port, a fixed UDP port or a socket file.

        If the container has its own network namespace, listeners on the loopback do not count. If it shares a
        namespace with the host or with other containers, only the sockets of its own processes count.
        """

    async def activity(self, pid: int) -> Activity | None:
        """Return the total CPU time and disk traffic of the process and its descendants.

        Return None if they cannot be read.
        """

    async def probe(self, pid: int, probe: Probe) -> Answer:
        """Send an HTTP request from the process's namespace, and wait for its status without a timeout."""

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the node's IP addresses on each interface, excluding link-local ones; () if it does not
        exist.
        """

    async def host_sockets(self) -> list[HostSocket]:
        """Return the host's TCP listeners and UDP server sockets, except this process's. Raises OSError."""

    async def host_network(self) -> tuple[list[HostAddress], list[HostRoute]]:
        """Return the host's addresses and routes, except default routes and swarmpy's. Raises OSError."""
