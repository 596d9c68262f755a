"""What the kernel's WireGuard and wireguard-go have in common. All calls block, and raise OSError."""

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Protocol

from swarmpy.model.network.tunnels import ObservedPeer

KEEPALIVE_SECONDS = 25
"""Keeps NAT mappings open while no daemon sends probes."""


@dataclass(frozen=True, slots=True)
class DeviceState:
    """A device's settings, and its peers by public key."""

    private_key: str = field(default="", repr=False)
    port: int = 0
    peers: dict[str, ObservedPeer] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class PeerChange:
    """Creates, changes or removes a peer. An address that it is given is taken from any other peer."""

    public_key: str
    endpoint: str = ""
    """Left as it is if empty."""
    addresses: frozenset[str] = frozenset()
    """Added to its allowed addresses, or with `replace` put in their place."""
    replace: bool = False
    remove: bool = False


class Backend(Protocol):
    """One implementation of WireGuard, for one device in the calling thread's network namespace."""

    name: str

    def create(self) -> bool:
        """Create the device. Return False if this host lacks the implementation."""

    def read(self) -> DeviceState | None:
        """Return the device's state, or None if this implementation has no such device."""

    def configure(self, private_key: str, port: int) -> None:
        """Set the device's key and UDP port."""

    def change_peers(self, changes: Sequence[PeerChange]) -> None:
        """Apply the changes in order."""
