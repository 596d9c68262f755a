"""What a node's host uses apart from swarmpy: ports, addresses and routed subnets.

Nodes report this in their description, so every change is a Raft log write and the lists are bounded.
"""

import msgspec

MAX_PORTS, MAX_ADDRESSES, MAX_ROUTES = 256, 128, 128
"""Maximum entries of each kind per node."""
NOT_A_LAN = ("docker", "br-", "veth", "lo", "virbr", "tailscale", "wg", "tun", "zt")
"""Name prefixes of interfaces that lead only to local guests, or into a tunnel."""


class HostPort(msgspec.Struct, frozen=True, order=True, gc=False):
    """The ports from `first` to `last` on which a program listens or which a standalone container publishes.

    `address` is "" for all addresses. `owner` is a phrase such as "program sshd", or "" if it is unknown.
    """

    first: int
    last: int
    protocol: str
    address: str = ""
    owner: str = ""


class HostAddress(msgspec.Struct, frozen=True, order=True, gc=False):
    """An IP address, without a prefix length, and the interface that has it."""

    interface: str
    address: str


class HostRoute(msgspec.Struct, frozen=True, order=True, gc=False):
    """A subnet that the host has a route to. `interface` is "" if the route has several."""

    subnet: str
    interface: str = ""


class HostUsage(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """One host's report. `addresses` is empty if they are unknown or too many to list."""

    ports: tuple[HostPort, ...] = ()
    addresses: tuple[HostAddress, ...] = ()
    routes: tuple[HostRoute, ...] = ()

    @property
    def lan_addresses(self) -> list[str]:
        """The IPv4 addresses at which neighbouring machines may reach the host."""
        on_lan = (item.address for item in self.addresses if not item.interface.startswith(NOT_A_LAN))
        return [address for address in on_lan if ":" not in address]
