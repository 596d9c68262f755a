"""Interfaces to node networking: overlay links, load balancers, DNS and the Engine's network driver.

All are level-triggered: `observe` returns the actual state, and the other calls are idempotent. Kernel
objects carry their own identity (namespace names, link aliases), so no separate state is kept, and whatever
exists after a restart is adopted or removed. A *sandbox* is the path of a container's network namespace or of
the node's ingress namespace.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model.network.dataplane import (
    DnsAnswer,
    DnsQuery,
    FirewallTable,
    HostBinding,
    IpsecTable,
    L2Endpoint,
    Link,
    MeshTable,
    Neighbor,
    ObservedLink,
    OverlayProbe,
    SandboxTable,
    VethPort,
)


class NetworkError(Exception):
    """A kernel networking operation failed. The message is user-facing."""


class Overlay(Protocol):
    """Overlay links and forwarding entries. All methods raise NetworkError."""

    async def probe(self) -> frozenset[str]:
        """Return the features that the kernel supports, among "overlay" and "ipv6"."""

    def underlay_mtu(self, address: str) -> int:
        """Return the MTU of the interface that has `address`, or 0 if there is none."""

    async def observe(self) -> Mapping[str, ObservedLink]:
        """Return all swarmpy networks in the kernel, by network ID."""

    async def ensure(self, link: Link) -> None:
        """Create or repair a network's links. Veth ports and neighbors are kept if the links were intact."""

    async def remove(self, network_id: str) -> None:
        """Remove a network's links and veth pairs, if they exist."""

    async def update_neighbors(
        self, network_id: str, add: Sequence[Neighbor], remove: Sequence[Neighbor]
    ) -> None:
        """Update FDB and neighbor entries in bulk, removals first. Idempotent."""

    async def add_veth(self, veth: VethPort) -> str:
        """Create a veth pair, replacing any existing one, and return the name of its free end.

        That end is in this process's namespace, ready to be moved into a sandbox.
        """

    async def remove_veth(self, network_id: str, endpoint_id: str) -> None:
        """Remove a veth pair if it exists."""

    def namespace(self, network_id: str) -> str:
        """Return the path of the network's namespace."""

    async def clear(self) -> None:
        """Remove all of swarmpy's overlay state from the kernel."""


class Balancer(Protocol):
    """VIP load balancing inside each client's namespace. All methods raise NetworkError.

    Updates are atomic for new connections. Established connections keep their backend, even if it is removed.
    """

    name: str
    """"nftables" or "ipvs"."""

    async def probe(self) -> bool:
        """Return whether the kernel supports this load balancer."""

    async def observe(self, sandbox: str) -> str:
        """Return the fingerprint of the sandbox's kernel state, or "" if it is absent or has drifted.

        It equals the result of `apply` as long as nothing has changed.
        """

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Program `table` into the sandbox and return its fingerprint.

        `before` is the previously applied table (None if unknown). It is used to apply only the difference
        and to flush UDP flows to removed backends. Return routes require the ingress link to exist.
        """

    async def clear(self, sandbox: str) -> None:
        """Remove all swarmpy state from the sandbox, if the sandbox still exists."""


class SandboxWatcher(Protocol):
    """Detects new container network namespaces."""

    async def wait_for(self, path: str, *, timeout: float) -> bool:
        """Wait until the namespace at `path` can be entered. Returns False after `timeout` seconds."""


class Connections(Protocol):
    """The TCP connections of containers."""

    async def abort(self, sandbox: str, addresses: Collection[str]) -> int:
        """Abort the sandbox's connections with `addresses`, also through a VIP, and count those still open.

        Their programs get an error, even those that are waiting. Raises NetworkError.
        """


class RoutingMesh(Protocol):
    """This node's routing mesh: host ports and the ingress namespace. All methods raise NetworkError."""

    async def observe(self) -> str:
        """Return the fingerprint of the kernel state; see `Balancer.observe`."""

    async def apply(self, table: MeshTable, before: MeshTable | None) -> str:
        """Program `table` into the host and ingress namespaces and return its fingerprint."""

    async def clear(self) -> None:
        """Remove all routing mesh state."""

    async def flush_host_ports(self, bindings: Collection[HostBinding]) -> None:
        """Delete the flows to these host-mode ports that do not lead to their containers.

        Established TCP and SCTP connections are kept. This works without a routing mesh too.
        """


class Firewall(Protocol):
    """The VXLAN firewall, independent of the host's other firewalls. All methods raise NetworkError.

    It drops packets from non-members to this node's VXLAN ports, and packets from local processes or
    containers to members' VXLAN ports. Only the kernel's VXLAN devices may use them.
    """

    async def observe(self) -> str:
        """Return the fingerprint of the kernel state; see `Balancer.observe`."""

    async def apply(self, table: FirewallTable) -> str:
        """Program `table` atomically and return its fingerprint."""

    async def clear(self) -> None:
        """Remove the firewall rules."""


class Ipsec(Protocol):
    """IPsec for the traffic of encrypted networks between nodes. All methods raise NetworkError."""

    async def probe(self) -> bool:
        """Return whether the kernel supports IPsec."""

    async def observe(self) -> str:
        """Return the fingerprint of swarmpy's IPsec state in the kernel, or "" if there is none."""

    async def apply(self, table: IpsecTable) -> str:
        """Program `table` and return its fingerprint.

        No traffic ever passes in cleartext, and none is lost as long as the receiver has the sender's key.
        """

    async def clear(self) -> None:
        """Remove swarmpy's IPsec state."""


@dataclass(frozen=True, slots=True)
class EndpointRequest:
    """The Engine's request to connect a container. `options` are the DriverOpts that swarmpy gave it."""

    endpoint_id: str
    options: Mapping[str, str]
    sandbox: str = ""


@dataclass(frozen=True, slots=True)
class JoinResponse:
    """The response to a join: the link to move into the sandbox, and the prefix of its new name.

    No gateway is returned, so the Engine adds its own link for external traffic unless `isolated` is set.
    `extra_subnets` (CIDR) are also routed over this link.
    """

    link: str
    prefix: str
    isolated: bool = False
    extra_subnets: tuple[str, ...] = ()


class EndpointHandler(Protocol):
    """The agent's callbacks for the network driver. All raise NetworkError with a user-facing message."""

    async def create(self, endpoint: EndpointRequest) -> tuple[tuple[str, ...], str]:
        """Return the endpoint's addresses (CIDR, IPv4 first) and MAC address."""

    async def join(self, endpoint: EndpointRequest) -> JoinResponse:
        """Connect the endpoint. Its sandbox exists, but the container's process has not started."""

    async def leave(self, endpoint_id: str) -> None:
        """Disconnect the endpoint. An unknown endpoint is ignored."""


class Driver(Protocol):
    """The network driver plugin served to the local Engine."""

    async def start(self, handler: EndpointHandler) -> None:
        """Start serving. Raises OSError."""

    async def stop(self) -> None:
        """Stop serving."""


ResolveFunc = Callable[[DnsQuery], DnsAnswer]


class DnsServers(Protocol):
    """The DNS servers of this node's networks."""

    def set_resolver(self, resolve: ResolveFunc) -> None:
        """Answer subsequent queries with `resolve`."""

    async def serve(self, network_id: str, namespace: str, addresses: Sequence[str]) -> None:
        """Serve port 53 on `addresses` in `namespace`, replacing any earlier ones. Raises NetworkError."""

    async def withdraw(self, network_id: str) -> None:
        """Stop serving a network, if it is being served."""

    def invalidate_cache(self) -> None:
        """Discard all cached answers."""

    async def stop(self) -> None:
        """Stop serving and hand over to the standby DNS server, if there is one."""

    async def wipe(self) -> None:
        """Stop serving, and stop the standby DNS server too."""


ReplyCallback = Callable[[str, int, int], None]
"""Called with (peer address, probe number, probe size in bytes) when a probe is answered."""


class Prober(Protocol):
    """Sends and answers underlay probes between nodes.

    Only nodes that have the key can probe or reply. Replies cannot be forged, nor replayed as long as probe
    numbers are not reused.
    """

    def set_reply_callback(self, on_reply: ReplyCallback) -> None:
        """Call `on_reply` in the event loop for each subsequent reply."""

    async def serve(self, local: str, port: int, key: bytes) -> None:
        """Send and answer probes on `local`, replacing any earlier binding. Raises NetworkError."""

    def accept_key(self, key: bytes) -> None:
        """Also accept frames with this key (b"" for none), in this and later bindings."""

    def send_probe(self, peer: str, number: int, size: int = 0) -> None:
        """Send one unfragmented probe of at least `size` bytes. Send errors are not reported."""

    def send_keepalive(self, peer: str, number: int, interval: float = 0.0) -> None:
        """Send a small probe whose reply is piggybacked on the peer's next keepalive.

        This halves the packet count and wakes neither process. A peer that sends no keepalives is probed as
        by `send_probe`. `interval` is the seconds between this node's keepalives.
        """

    def take_keepalive_replies(self) -> Sequence[tuple[str, int, float]]:
        """Return (peer, number, age in seconds) of the piggybacked replies received since the last call."""

    def offer_takeover(self, peers: frozenset[str]) -> None:
        """Tell these peers, and no others, in each later keepalive that this node can take their visitors."""

    def takeover_offers(self) -> frozenset[str]:
        """Return the peers whose last keepalive had that offer."""

    async def stop(self) -> None:
        """Stop sending and answering probes."""


class PathProber(Protocol):
    """Connectivity tests for `net doctor`. `probe_overlay` and `probe_dns` raise NetworkError."""

    async def probe_overlay(
        self, namespace: str, source: L2Endpoint, targets: Sequence[L2Endpoint], size: int, timeout: float
    ) -> frozenset[L2Endpoint]:
        """Return the `targets` that answer a `size`-byte IP packet sent from `source` over the VXLAN
        device.
        """

    async def send_probes(
        self, probes: Sequence[OverlayProbe], timeout: float
    ) -> Mapping[OverlayProbe, bool]:
        """Return whether each probe was answered, without those of networks that are not set up.

        A stall of this process extends the timeout. Raises NetworkError.
        """

    async def probe_dns(
        self, namespace: str, addresses: Sequence[str], name: str, timeout: float
    ) -> frozenset[str]:
        """Return the `addresses` in `namespace` at which a DNS server answers a query for `name`."""

    async def lacks_engine_rules(self, *, fresh: bool) -> bool | None:
        """Return whether the Engine lacks its firewall rules, or a table of them. None means unknown.

        Without `fresh`, the call is cheap enough for polling, but may miss a change made by iptables-legacy.
        """

    async def mesh_blockers(self) -> Sequence[str]:
        """Return the names of foreign firewall chains that drop routing mesh traffic; empty without a
        mesh.
        """


@dataclass(frozen=True, slots=True)
class NetworkPorts:
    """All of a node's networking ports. The agent supplies the handlers for `dns` and `driver` at startup."""

    overlay: Overlay
    sandboxes: SandboxWatcher
    connections: Connections
    balancer: Balancer
    mesh: RoutingMesh
    firewall: Firewall
    ipsec: Ipsec
    dns: DnsServers
    driver: Driver
    prober: Prober
    path_prober: PathProber
