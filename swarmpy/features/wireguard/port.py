"""The port for a node's WireGuard tunnel."""

from collections.abc import Collection, Mapping
from typing import Protocol

from swarmpy.model.network.tunnels import Echo, ObservedTunnel, TunnelTable, WireGuard


class Tunnels(Protocol):
    """The WireGuard device and its firewall, which outlive the daemon. Coroutines raise NetworkError."""

    async def check(self, settings: WireGuard) -> None:
        """Raise NetworkError, with a remedy, if this host could not have such a tunnel."""

    async def private_key(self) -> str:
        """Return the key of an existing device, or ""."""

    async def apply(self, table: TunnelTable) -> ObservedTunnel:
        """Create, adopt or repair the tunnel. The firewall comes first, and working sessions are kept."""

    async def set_endpoints(self, endpoints: Mapping[str, str]) -> None:
        """Set the endpoints of existing peers, by public key."""

    async def clear(self) -> None:
        """Remove the device and its rules, if there are any."""

    def link_mtu(self, endpoint: str) -> int:
        """Return the MTU of the host's route to an endpoint, or 0 if it has none."""

    def send_echoes(self, echoes: Collection[Echo]) -> None:
        """Send unfragmented ICMP echo requests through the tunnel. Errors are not reported."""

    def take_replies(self) -> dict[Echo, float]:
        """Return the requests that were answered since the last call, with round-trip times in seconds."""

    def test_plain(self, local: str, peers: Collection[str], port: int) -> set[str]:
        """Send datagrams from `local` to the peers' VXLAN `port` and probe port, outside the tunnel. Return
        the peers from which both kinds have arrived so far. Raises NetworkError.
        """

    def end_plain_test(self) -> None:
        """Release the probe port, and forget what has arrived."""

    def close(self) -> None:
        """Close all sockets, and leave the tunnel running."""
