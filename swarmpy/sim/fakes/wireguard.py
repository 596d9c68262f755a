"""Simulated `port.Tunnels`: WireGuard's routing by keys, allowed addresses and endpoints.

There are no handshakes, no NAT and no packet loss: two devices talk if each has the other's current key.
"""

from collections.abc import Callable, Collection, Mapping

from swarmpy.features.wireguard import pki as tunnel_keys
from swarmpy.model.network.tunnels import (
    Echo,
    ObservedPeer,
    ObservedTunnel,
    TunnelTable,
    WireGuard,
    join_endpoint,
)
from swarmpy.sim.fakes.kernel import MTU
from swarmpy.sim.runtime.network import SimNet

ROUND_TRIP_SECONDS = 0.001


class SimTunnel:
    """One machine's device, which outlives the daemon. It adds itself to all machines' `devices`."""

    def __init__(self, net: SimNet, host: Callable[[], str], devices: list[SimTunnel]) -> None:
        self._net = net
        self._host = host
        self._devices = devices
        devices.append(self)
        self.power_cut()

    def power_cut(self) -> None:
        """Lose the device."""
        self.table: TunnelTable | None = None
        self.public_key = ""
        self._endpoints: dict[str, str] = {}
        self._replies: dict[Echo, float] = {}

    # ------------------------------------------------------------ packets

    def _next_hop(self, address: str, source: str) -> SimTunnel | None:
        """Return the device that accepts this one's packet from `source` to `address`."""
        peer = (
            next((one for one in self.table.peers if address in one.addresses), None) if self.table else None
        )
        other = next((one for one in self._devices if peer and one.public_key == peer.public_key), None)
        if other is None or other.table is None or self._net.is_blocked(self._host(), other._host()):
            return None
        known = next((one for one in other.table.peers if one.public_key == self.public_key), None)
        if known is None or self._endpoints.get(other.public_key) != other._endpoint():
            return None
        other._endpoints[self.public_key] = self._endpoint()  # roaming
        return other if source in known.addresses else None

    def _endpoint(self) -> str:
        return join_endpoint(self._host(), self.table.config.settings.port) if self.table else ""

    def _addresses(self) -> tuple[str, ...]:
        return (self.table.config.address, self.table.config.probe_address) if self.table else ()

    def _deliver(self, address: str, source: str) -> SimTunnel | None:
        hop = self._next_hop(address, source)
        if hop is not None and hop.table and address not in hop._addresses():
            hop = hop._next_hop(address, source) if hop.table.config.is_relay else None
        return hop if hop is not None and address in hop._addresses() else None

    def is_answered(self, address: str) -> bool:
        """Return whether an echo request to a peer's tunnel or probe address gets a reply."""
        for source in self._addresses():
            if (target := self._deliver(address, source)) is not None:
                is_same_kind = target._addresses().index(address) == self._addresses().index(source)
                if is_same_kind and target._deliver(source, address) is self:
                    return True
        return False

    # ------------------------------------------------------------ the port

    async def check(self, settings: WireGuard) -> None:
        """Accept any settings."""

    async def private_key(self) -> str:
        """See `Tunnels.private_key`."""
        return self.table.private_key if self.table else ""

    async def apply(self, table: TunnelTable) -> ObservedTunnel:
        """See `Tunnels.apply`."""
        if table.private_key != await self.private_key():
            self.public_key = tunnel_keys.public_key(table.private_key)
        self.table = table
        self._endpoints = {
            one.public_key: self._endpoints.get(one.public_key) or one.endpoint for one in table.peers
        }
        peers = {
            one.public_key: ObservedPeer(self._endpoints[one.public_key], one.addresses)
            for one in table.peers
        }
        return ObservedTunnel("kernel", peers)

    async def set_endpoints(self, endpoints: Mapping[str, str]) -> None:
        """See `Tunnels.set_endpoints`."""
        self._endpoints.update(endpoints)

    async def clear(self) -> None:
        """See `Tunnels.clear`."""
        self.power_cut()

    def link_mtu(self, endpoint: str) -> int:
        """See `Tunnels.link_mtu`."""
        return MTU

    def send_echoes(self, echoes: Collection[Echo]) -> None:
        """See `Tunnels.send_echoes`."""
        self._replies |= {echo: ROUND_TRIP_SECONDS for echo in echoes if self.is_answered(echo.address)}

    def take_replies(self) -> dict[Echo, float]:
        """See `Tunnels.take_replies`."""
        replies = self._replies
        self._replies = {}
        return replies

    def test_plain(self, local: str, peers: Collection[str], port: int) -> set[str]:
        """Return the peers whose packets are not blocked."""
        return {peer for peer in peers if not self._net.is_blocked(peer, local)}

    def end_plain_test(self) -> None:
        """Do nothing."""

    def close(self) -> None:
        """Do nothing."""
