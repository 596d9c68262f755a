"""Tracks a node's listen and advertise addresses, and detects when the host's address changes."""

import asyncio
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from swarmpy.node import addresses
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.record import RecordStore
from swarmpy.streams.timers import coalesced

CHECK_INTERVAL = 5.0
"""Seconds between checks that the host still has its address."""
MOVE_THRESHOLD = 3
"""Consecutive mismatches that count as an address change, so that a brief interface flap is ignored."""


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """A node's listen and advertise addresses, each as HOST:PORT."""

    listen: str
    advertise: str

    @property
    def host(self) -> str:
        """The advertise address without its port."""
        return _host(self.advertise)


class AddressMonitor:
    """Detects changes of this node's address.

    `peer_addresses` returns the other managers' addresses. `current` is the address to start from when
    restarting after an address change.

    The node returns to the address that it joined with as soon as that is available. Otherwise a brief outage
    would leave a multihomed host on its second interface permanently.
    """

    def __init__(
        self,
        deps: NodeDependencies,
        records: RecordStore,
        peer_addresses: Callable[[], Sequence[str]],
        current: NodeAddress | None = None,
    ) -> None:
        self._deps = deps
        self._records = records
        self._peer_addresses = peer_addresses
        self.current = current or self._original
        """The address that a manager currently uses and advertises."""
        self.current = self.detect()

    @property
    def _original(self) -> NodeAddress:
        return NodeAddress(self._records.current.listen, self._records.current.advertise)

    def _is_local(self, address: NodeAddress) -> bool:
        return not self._records.current.advertise_is_local or self._deps.has_address(address.host)

    @property
    def host(self) -> str:
        """The IP address to report to the leader; "" to have it use the connection's source address."""
        detected = self.detect()
        return detected.host if self._is_local(detected) else ""

    @property
    def local_address(self) -> str:
        """HOST:PORT at which this node dials its own manager. The advertise address may be gone, or behind a
        NAT without hairpinning.
        """
        host, port = addresses.split(self.current.listen, addresses.DEFAULT_PORT)
        loopback = {"0.0.0.0": "127.0.0.1", "::": "::1"}  # noqa: S104  not a bind address
        return addresses.join(loopback.get(host, host), port)

    def detect(self) -> NodeAddress:
        """Return the host's address now, or `current` if it has no usable address."""
        if self._is_local(self._original):
            return self._original
        # Without peers, use the route to the original address, which prefers the same network.
        source_addresses = [
            self._deps.source_address_for(_host(peer))
            for peer in self._peer_addresses() or [self._original.advertise]
        ]
        found = addresses.resolve_after_move(self._records.current.listen, source_addresses)
        return NodeAddress(*found) if found else self.current

    async def wait_moved(self) -> NodeAddress:
        """Return the new address after `MOVE_THRESHOLD` mismatches, or as soon as the original one is
        back.
        """
        mismatches = 0
        while mismatches < MOVE_THRESHOLD:
            await asyncio.sleep(coalesced(CHECK_INTERVAL))
            detected = self.detect()
            mismatches = 0 if detected == self.current else mismatches + 1
            if mismatches and detected == self._original:
                break
        return detected


def _host(address: str) -> str:
    return addresses.split(address, addresses.DEFAULT_PORT)[0]
