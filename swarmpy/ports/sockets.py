"""The sockets of programs in containers, and the node's own addresses. See the package's charter."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Protocol


class Sockets(Protocol):
    """What the programs of running containers listen on, and where the node publishes their ports."""

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """By process id: those of the TCP ports asked for on which anything listens in the process's network
        namespace, on an address that is not the loopback's. A process that is gone, or whose namespace
        cannot be looked into, is not in the answer; that is no error. Where no descriptors or memory are left
        to look with, it is, without ports: nobody may take it to have ended."""

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """The node's own IP addresses on each of these network interfaces, without those that mean something
        on one link only; () for one that is not there."""
