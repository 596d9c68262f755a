"""Data plane value types: links, forwarding entries, load balancer tables and DNS queries.

plan/agent/network derives them from network tables, and they are passed through ports/network. Addresses are
strings without a prefix length unless described as CIDR. A *sandbox* is the path of a network namespace.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from msgspec import Struct


@dataclass(frozen=True, slots=True)
class Link:
    """A network's devices on this node: a namespace with a bridge and a VXLAN device.

    `gateways` (CIDR) are the bridge's addresses, `local` is this node's VXLAN endpoint, and `mtu` is the
    overlay MTU.
    """

    network_id: str
    vni: int
    mtu: int
    local: str
    port: int = 4789
    gateways: tuple[str, ...] = ()
    bridge_mac: str = ""
    """MAC address of the bridge; "" for any. The ingress network identifies nodes by it."""


class Neighbor(Struct, frozen=True, order=True, gc=False):
    """A remote endpoint. Frames for `mac` go to `vtep`, and its `addresses` resolve to `mac`."""

    mac: str
    vtep: str
    addresses: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class VethPort:
    """A veth pair with one end on the network's bridge.

    `endpoint_id` is the Engine's endpoint, and `task_id` its owner ("" if none).
    """

    endpoint_id: str
    network_id: str
    mac: str
    mtu: int
    task_id: str = ""


@dataclass(frozen=True, slots=True)
class ObservedLink:
    """A network's devices as observed in the kernel.

    `link` is None if they are incomplete and must be recreated. `neighbours` is keyed by MAC address; `plugs`
    holds the bridge's veth ports by endpoint ID.
    """

    network_id: str
    link: Link | None
    neighbours: Mapping[str, Neighbor] = field(default_factory=dict)
    plugs: Mapping[str, VethPort] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, order=True)
class VirtualService:
    """A VIP and its backends, for all protocols and ports. IPv4 and IPv6 have separate entries.

    `canaries` are those of the `backends`, never all, that together get `percent` (1 to 99) of the new
    connections.
    """

    vip: str
    backends: tuple[str, ...]
    canaries: tuple[str, ...] = ()
    percent: int = 0


@dataclass(frozen=True, slots=True, order=True)
class MeshPort:
    """A published port in the ingress namespace.

    New connections are distributed round-robin to port `target` of the `backends` of the same IP version.
    `snat` rewrites their source to this node's ingress address. `elsewhere` lists (backend, port) for
    backends that do not use `target`. `canaries` and `percent` are as in `VirtualService`.
    """

    protocol: str
    published: int
    target: int
    backends: tuple[str, ...]
    snat: bool = False
    elsewhere: tuple[tuple[str, int], ...] = ()
    canaries: tuple[str, ...] = ()
    percent: int = 0

    def backend_ports(self) -> dict[str, int]:
        """Return the target port of each backend."""
        return dict.fromkeys(self.backends, self.target) | dict(self.elsewhere)


@dataclass(frozen=True, slots=True)
class Return:
    """A return route from a container on the ingress network to the node that accepted the connection.

    `mac` is that node's bridge MAC; `address` and `address6` ("" if none) are its ingress addresses.
    `number`, from 1, is the connection mark and routing table.
    """

    number: int
    mac: str
    address: str
    address6: str = ""


@dataclass(frozen=True, slots=True)
class DnsPath:
    """A container's IPv4 address on one of its networks, and that network's DNS server."""

    client: str
    server: str
    internal: bool = False
    """Whether all of its overlays are internal, so that the Engine's resolver may forward no query."""


@dataclass(frozen=True, slots=True)
class SandboxTable:
    """Desired load balancer state of a container's namespace.

    `ingress_address` and `ingress_address6` are the container's addresses on the ingress network ("" if
    none). Return routes use the interface that has `ingress_address`. `ingress_peers`, if there are any, are
    the MAC addresses of the nodes: only they may open connections on the ingress network. Queries take `dns`
    while the Engine's resolver does not answer.
    """

    services: tuple[VirtualService, ...] = ()
    ingress_address: str = ""
    returns: tuple[Return, ...] = ()
    ingress_address6: str = ""
    ingress_peers: tuple[str, ...] = ()
    dns: DnsPath | None = None

    def has_settings_of(self, other: SandboxTable) -> bool:
        """Return whether the two differ in nothing but their services."""
        return replace(self, services=other.services) == other


@dataclass(frozen=True, slots=True)
class MeshTable:
    """Desired routing mesh state of this node's ingress and host namespaces.

    `addresses` are the node's ingress addresses, IPv4 first; without an IPv6 address, nothing is published
    over IPv6. `hosts` entries are (protocol, port, bind address or interface, or "" for all).
    """

    network_id: str
    addresses: tuple[str, ...]
    ports: tuple[MeshPort, ...] = ()
    hosts: tuple[tuple[str, int, str], ...] = ()


@dataclass(frozen=True, slots=True, order=True)
class L2Endpoint:
    """An endpoint on a network: a container, or a node's own interface on the ingress network."""

    mac: str
    address: str


TCP_PROBE = 0


@dataclass(frozen=True, slots=True)
class OverlayProbe:
    """A packet through the VXLAN device in `namespace`, which the target's kernel answers."""

    namespace: str
    source: L2Endpoint
    target: L2Endpoint
    size: int
    """The size in bytes of an echo request's IP packet, or TCP_PROBE for a SYN to a closed port."""


@dataclass(frozen=True, slots=True)
class FirewallTable:
    """Desired state of the VXLAN firewall.

    `peers` are the sorted addresses of the nodes allowed to reach the VXLAN ports, and `local` is this
    node's. `sealed` is the port of encrypted networks (0 if there are none), which accepts only traffic that
    arrived encrypted.
    """

    local: str
    port: int = 4789
    sealed: int = 0
    peers: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class IpsecKey:
    """A numbered IPsec master key, from which the keys of each node pair are derived."""

    number: int
    key: bytes = field(repr=False)


@dataclass(frozen=True, slots=True)
class IpsecTable:
    """Desired IPsec state: encrypt all traffic to UDP port `port` between `local` and `peers`.

    Outbound traffic uses the key numbered `sending`; inbound traffic may use any of `secrets`. If `secrets`
    is empty, only traffic that the kernel could already handle passes.
    """

    local: str
    port: int
    peers: tuple[str, ...] = ()
    sending: int = 0
    secrets: tuple[IpsecKey, ...] = ()


@dataclass(frozen=True, slots=True)
class DnsQuery:
    """A DNS query from address `client`.

    `name` is lower case without the trailing dot. `kind` is the record type: A, AAAA, PTR or another.
    """

    network_id: str
    client: str
    name: str
    kind: str


@dataclass(frozen=True, slots=True)
class DnsAnswer:
    """The resolver's decision for a query.

    `addresses` are of the queried type, and empty if the name exists without such records. `name` answers a
    PTR query. With `forward`, the query goes to `upstream`, or to the node's own servers if that is empty.
    """

    addresses: tuple[str, ...] = ()
    name: str = ""
    forward: bool = False
    refused: bool = False
    """The name does not exist and must not be forwarded."""
    upstream: tuple[str, ...] = ()
    passed: bool = False
    """The client's resolver should try its next configured server."""
    ttl: int = 600


@dataclass(frozen=True, slots=True)
class HostBinding:
    """A host-mode port. `bind` is an address, an interface, or "" for all addresses.

    `sandbox` is the path of its container's network namespace, or "" if the container is gone.
    """

    protocol: str
    bind: str
    published: int
    target: int
    sandbox: str
