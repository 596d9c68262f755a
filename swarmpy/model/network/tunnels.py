"""The WireGuard underlay: what the cluster stores, what the leader sends a node, and what a node reports.

Keys are in base64, and an endpoint is HOST:PORT with an IP address as the host.
"""

from dataclasses import dataclass, field
from ipaddress import ip_address
from typing import Literal, NamedTuple

import msgspec

from swarmpy.model.calls import Empty, NodeCall
from swarmpy.model.codec import StrictStruct

Underlay = Literal["plain", "wireguard"]

DEVICE = "swarmpy-wg"
DEFAULT_PORT = 51820
OVERHEAD = 80
"""Bytes that WireGuard adds to a packet over IPv6. It needs 20 fewer over IPv4."""
DEFAULT_MTU = 1500 - OVERHEAD
MIN_MTU, MAX_MTU = 576, 9000


class UnderlaySpec(StrictStruct, frozen=True, kw_only=True, rename="pascal"):
    """A user's request. An empty field keeps the present value, or selects the default."""

    mode: Underlay | None = None
    port: int = 0
    subnet: str = ""
    mtu: int | None = msgspec.field(default=None, name="MTU")


class WireGuard(StrictStruct, frozen=True, kw_only=True):
    """A cluster's WireGuard settings. They are not in the spec, where Docker's clients would drop them."""

    subnet: str
    """The tunnels' subnet. Its lower half holds tunnel addresses, and its upper half probe addresses."""
    port: int = DEFAULT_PORT
    mtu: int = 0
    """The tunnel's MTU; 0 to follow the paths."""
    active: bool = False
    """Whether the tunnel carries the overlays. It does not while its paths are first checked."""


class UnderlayChange(StrictStruct, frozen=True, kw_only=True):
    """A switch of the underlay whose paths are being checked until `deadline` (ns), or that has failed."""

    target: Underlay
    deadline: int
    errors: tuple[str, ...] = ()


class Tunnel(StrictStruct, frozen=True, kw_only=True):
    """A node's part of the tunnel."""

    address: str
    active: bool = False
    """A copy of `WireGuard.active`, so that a node's VXLAN address follows from the node alone."""
    public_key: str = ""
    retired_key: str = ""
    """A public key that the node must replace."""
    endpoint: str = ""
    """Where other nodes see its packets come from, if it is behind NAT."""
    mtu: int = 0
    """The smallest MTU of its paths; 0 until one is known."""
    relays: dict[str, str] = {}
    """The relay's node ID by peer ID, for relayed pairs. A pair is stored at the node with the lower ID."""
    problem: str = ""


class TunnelPeer(msgspec.Struct, frozen=True, kw_only=True):
    """Another node, as one node is to reach it."""

    node_id: str
    public_key: str
    address: str
    probe_address: str
    """Always routed over the direct path, so that this path can be tested while the pair is relayed."""
    candidates: tuple[str, ...] = ()
    """The endpoints to try, best first."""
    relay: str = ""
    """The ID of the node that relays the pair's traffic, or "" for the direct path."""
    goes_first: bool = False
    """Whether it gets a head start with a new key, so that the two ends' handshakes do not cross."""
    plain_address: str = ""
    """The peer's VXLAN address without the tunnel.

    Set only while a switch to the plain underlay is checked.
    """


class TunnelConfig(msgspec.Struct, frozen=True, kw_only=True):
    """All that a node needs for its tunnel, apart from the private key."""

    settings: WireGuard
    address: str
    probe_address: str
    data_path_port: int
    mtu: int = DEFAULT_MTU
    """The largest packet that all of the cluster's paths carry."""
    public_key: str = ""
    """The key by which the other nodes know this one."""
    retired_key: str = ""
    is_relay: bool = False
    plain_address: str = ""
    peers: tuple[TunnelPeer, ...] = ()


class PeerReport(msgspec.Struct, frozen=True, kw_only=True):
    """What a node knows about one peer."""

    node_id: str
    direct: bool = False
    """Whether the direct path answers, whichever path is in use."""
    connected: bool = False
    """Whether the path in use answers."""
    relay: str = ""
    endpoint: str = ""
    """The peer's endpoint, while the direct path answers."""
    mtu: int = 0
    """The largest packet that the direct path carries inside the tunnel; 0 until it is measured."""
    plain: bool = False
    """Whether the peer's test datagrams for a switch to the plain underlay have arrived."""
    rtt: float | None = None
    """The round-trip time of the path in use, in seconds. Only on the stream."""
    handshake_age: float | None = None
    """Seconds since the last handshake with the peer itself; None if there was none. Only on the stream."""


class TunnelReport(msgspec.Struct, frozen=True, kw_only=True, tag="tunnel-report"):
    """A node's tunnel. A peer is missing from `peers` for the few seconds until its path is known."""

    public_key: str = ""
    backend: str = ""
    """kernel or wireguard-go."""
    problem: str = ""
    peers: tuple[PeerReport, ...] = ()


REPORT = NodeCall("tunnel.report", Empty, TunnelReport, timeout=5.0)
"""The node replies once the manager has sent an empty message."""


class Echo(NamedTuple):
    """An ICMP echo request of `size` bytes, including its IP header."""

    address: str
    size: int


class DevicePeer(NamedTuple):
    """A peer of the device. `endpoint` is set only if the device has none for it."""

    public_key: str
    addresses: frozenset[str]
    endpoint: str


@dataclass(frozen=True, slots=True)
class TunnelTable:
    """The desired state of a node's device. `peers` takes the place of `config.peers`."""

    config: TunnelConfig
    private_key: str = field(repr=False)
    peers: tuple[DevicePeer, ...] = ()


@dataclass(frozen=True, slots=True)
class ObservedPeer:
    """A peer as the device has it. `handshake` is in seconds since the epoch, or 0."""

    endpoint: str = ""
    addresses: frozenset[str] = frozenset()
    handshake: int = 0


@dataclass(frozen=True, slots=True)
class ObservedTunnel:
    """A device's backend, and its peers by public key."""

    backend: str = ""
    peers: dict[str, ObservedPeer] = field(default_factory=dict)


def join_endpoint(host: str, port: int) -> str:
    """Format an endpoint."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def split_endpoint(endpoint: str) -> tuple[str, int]:
    """Return an endpoint's address, in canonical form, and its port. Raises ValueError."""
    host, _, port = endpoint.rpartition(":")
    if "%" in host or not (port.isascii() and port.isdecimal() and len(port) <= 5 and 0 < int(port) < 65536):
        raise ValueError(f"invalid endpoint {endpoint!r}")
    return str(ip_address(host.removeprefix("[").removesuffix("]"))), int(port)
