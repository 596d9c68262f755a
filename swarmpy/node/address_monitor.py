"""Where a node is: the address on which it listens and that it tells others, and how it notices another one.

What belongs here: which of the machine's addresses counts at the moment. What does not: what users may write
(addresses.py), having the cluster know of it (raft_member.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from swarmpy.node import addresses
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.record import RecordStore

CHECK_INTERVAL = 5.0
"""Seconds between looks whether this machine has its address still."""
MOVE_THRESHOLD = 3
"""So many looks in a row must find it elsewhere: an interface that soon is back was never away."""


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """HOST:PORT to listen on, and HOST:PORT that others dial."""

    listen: str
    advertise: str

    @property
    def host(self) -> str:
        """The address without its port."""
        return _host(self.advertise)


class AddressMonitor:
    """See the file's charter. `others()`: the addresses of the other managers. `here`: where this node was
    when it began anew because it had another address.

    Home is the address with which the node joined. It goes back there as soon as it can: a machine that has a
    second interface would else stay where a cable that was out for a minute had sent it.
    """

    def __init__(
        self,
        deps: NodeDependencies,
        records: RecordStore,
        peer_addresses: Callable[[], Sequence[str]],
        current: NodeAddress | None = None,
    ) -> None:
        self._deps, self._records, self._peer_addresses = deps, records, peer_addresses
        self.current = current or self._original
        """What a manager goes by: the others are to know it there."""
        self.current = self.detect()

    @property
    def _original(self) -> NodeAddress:
        return NodeAddress(self._records.current.listen, self._records.current.advertise)

    def _is_local(self, address: NodeAddress) -> bool:
        return not self._records.current.advertise_is_local or self._deps.has_address(address.host)

    @property
    def host(self) -> str:
        """What this node says of its address; "" where others see it best."""
        detected = self.detect()
        return detected.host if self._is_local(detected) else ""

    @property
    def local_address(self) -> str:
        """HOST:PORT of this node's manager for itself. The address that others dial may be translated by a
        router that sends nothing back, or be gone."""
        host, port = addresses.split(self.current.listen, addresses.DEFAULT_PORT)
        loopback = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  nobody listens here
        return addresses.join(loopback.get(host, host), port)

    def detect(self) -> NodeAddress:
        """Where this machine is at the moment. One without any address stays where it was."""
        if self._is_local(self._original):
            return self._original
        # Without others it is where it was known, or would be: on the same network, if there still is one.
        source_addresses = [
            self._deps.source_address_for(_host(peer))
            for peer in self._peer_addresses() or [self._original.advertise]
        ]
        found = addresses.resolve_after_move(self._records.current.listen, source_addresses)
        return NodeAddress(*found) if found else self.current

    async def wait_moved(self) -> NodeAddress:
        """Return once this machine has been elsewhere for a while, or is back at home, with where it is."""
        mismatches = 0
        while mismatches < MOVE_THRESHOLD:
            await asyncio.sleep(CHECK_INTERVAL)
            detected = self.detect()
            mismatches = 0 if detected == self.current else mismatches + 1
            if mismatches and detected == self._original:
                break
        return detected


def _host(address: str) -> str:
    return addresses.split(address, addresses.DEFAULT_PORT)[0]
