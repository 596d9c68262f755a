"""The interface for inspecting containers' listening sockets and the node's addresses."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol


class Sockets(Protocol):
    """Finds the ports that containers listen on, and the addresses on which the node publishes ports."""

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return, by PID, the requested TCP ports that have a non-loopback listener in the process's
        namespace.

        A process that has exited or whose namespace is inaccessible is omitted. If descriptors or memory run
        out, it is included with no ports, so that it is not mistaken for exited.
        """

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the node's IP addresses on each interface, excluding link-local ones; () if it does not
        exist.
        """
