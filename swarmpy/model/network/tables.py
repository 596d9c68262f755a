"""Network tables: the per-network state that the leader distributes to nodes.

The leader derives each table from the cluster state and sends it to the nodes on that network. Agents use it
to program links, forwarding, load balancing and DNS. Addresses are strings without a prefix length unless
described as CIDR.
"""

import hashlib
from collections.abc import Mapping
from operator import attrgetter

import msgspec

from swarmpy.model import codec
from swarmpy.model.network import fixed
from swarmpy.model.network.keys import NetworkKey

_ID = attrgetter("id")
PROBE_PORT = 7946
"""UDP port for probes of overlay peers. Swarm uses the same one, so existing firewalls allow it."""
ESP_OVERHEAD = 34
"""Bytes that ESP adds with AES-GCM: header 8, IV 8, trailer 2, ICV 16. Docker uses an 8-byte ICV, so its MTU
is 8 bytes larger.
"""


class Endpoint(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False, cache_hash=True):
    """The attachment of a task or standalone container to a network, on any node."""

    id: str
    """The task ID."""
    name: str
    """The container's name."""
    hostname: str = ""
    service_id: str = ""
    slot: str = ""
    """Slot number, or the node ID for a global service."""
    node_id: str
    vtep: str
    """Underlay address of the VXLAN endpoint that receives its frames."""
    mac: str
    addresses: tuple[str, ...]
    """Empty while another task is reached at its fixed address."""
    aliases: tuple[str, ...] = ()
    serving: bool = False
    """Whether it should receive traffic: running, healthy, desired to run, and on a responsive node."""
    fenced: bool = False
    """Whether its replicated volume has failed over, so that it will complete no more requests."""
    targets: tuple[tuple[str, int, int], ...] = ()
    """(protocol, published port, target port) where the task's target differs from the service's current one,
    as during an update. Target 0 means no traffic from that port. Ingress network only.
    """
    route_ports: tuple[tuple[int, int], ...] = ()
    """(a route's port, this task's port) where they differ: for the default port 0, and during an update."""
    canary: bool = False
    """Whether it is a canary task that is ready for its share of the traffic. It is also `serving` only while
    no stable task is, so DNS leaves it out.
    """
    version: str = ""
    """Identifies the task's template while its routed service has tasks of several templates. Ingress network
    only.
    """
    standby: bool = False
    """Whether it has been replaced, but still serves the assets of its version's pages."""
    node_down: bool = False
    """Whether it is `serving` although its node is down, because its service has no other task."""
    internal: bool = False
    """Whether it is an isolated task, for which all of its networks count as internal."""
    has_private_hostname: bool = False
    """Whether only the task's own stack resolves `hostname`. Such a name came with the task's data, so
    another task may have it too.
    """


class CanaryShare(msgspec.Struct, frozen=True, gc=False):
    """A service's running canary, named by its spec version, and its share of the traffic."""

    version: int
    percent: int


class ServiceEntry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False, cache_hash=True):
    """A service on a network. Its backends are its serving endpoints."""

    id: str
    name: str
    aliases: tuple[str, ...] = ()
    vips: tuple[str, ...] = ()
    """Virtual IPs; empty in dnsrr mode."""
    routes: str = ""
    """The service's routes that are in effect, in the syntax of their label. Ingress network only."""
    canary: CanaryShare | None = None
    full_routes: str = ""
    """Replaces `routes`, which then has only the basic options. Only earlier releases set it: in tables
    that an agent has on disk, and in those of an older leader whose own upgrade is not complete.
    """
    no_ejection: tuple[str, ...] = ()
    """In the tables that have `full_routes`, the addresses of the routes with `eject=false`."""
    stack: str = ""
    """The name of its stack, if it has one."""
    limited_routes: str = ""
    """In the tables that have `full_routes`, replaces that field if a route has `max-requests` or `deny`."""
    pages: tuple[tuple[str, bytes], ...] = ()
    """The path and content of each page that the routes name."""
    hides_dotfiles: bool = False
    """Always set if the service has routes. Without it, a node of the previous release serves
    their dotfiles.
    """
    private_files: tuple[str, ...] = ()
    """The names for which its routes answer 404; see `model.labels.private_files`."""
    cookie_key: str = ""
    """For a clone's service, the secret from which the cookies that replace its password are derived."""
    authenticators: tuple[tuple[str, str], ...] = ()
    """For each `forward-auth` of its routes, the URL's host and the full name of the service that it names. A
    service that these routes may not ask is left out.
    """


def compose_name(stack: str, service: str, slot: str) -> str:
    """Return Compose's name for the container in a slot of a stack's service, such as `shop-web-1`."""
    return f"{stack}-{service.removeprefix(f'{stack}_')}-{slot}".lower()


class RouteSettings(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """The cluster's route settings; see `model.labels.routes.Settings`."""

    http_port: int
    https_port: int
    trusted_proxies: tuple[str, ...] = ()
    proxy_protocol: tuple[str, ...] = ()
    trusted_hops: int = 1
    max_header_size: int = 64 * 1024
    forwarded_host: bool = False
    dashboard: str = ""
    draining: tuple[str, ...] = ()
    """The IDs of the nodes that are drained or shutting down."""
    logs_senders: bool = False
    """Has no effect. It is part of the digest of the tables that have `ServiceEntry.full_routes`."""
    announces_tokens: bool = False
    """Whether the leader announces its HTTP-01 tokens. A leader of the previous release does not."""


class PublishedPort(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A routing mesh port (ingress network only).

    `source` is "preserve" (the backend sees the client's address), "snat" (it sees the entry node's) or
    "local" (only tasks on the entry node serve). `host` is the bind address or interface, or "" for all.
    """

    service_id: str
    protocol: str
    published: int
    target: int
    source: str = "preserve"
    host: str = ""


class IngressNode(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A node in the routing mesh (ingress network only).

    `number` is unique, starts at 1, and marks the connections that entered through this node.
    """

    id: str
    number: int
    vtep: str
    mac: str
    addresses: tuple[str, ...]


def encrypted_port(port: int) -> int:
    """Return the VXLAN port of encrypted networks, given that of unencrypted ones.

    It never appears on the wire, where this traffic is ESP. A separate port lets the kernel decide by port
    alone what to encrypt and which cleartext to drop.
    """
    return port + 1


class NetworkTable(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The complete state of one network, with rows sorted by ID. `mtu` is the link MTU in bytes."""

    id: str
    name: str
    vni: int
    mtu: int
    subnets: tuple[str, ...]
    """Subnets in CIDR notation."""
    gateways: tuple[str, ...]
    """The address (CIDR) that every node has in each subnet. DNS is served on it."""
    port: int = 4789
    internal: bool = False
    ingress: bool = False
    encrypted: bool = False
    attachable: bool = False
    peers: tuple[str, ...] = ()
    """Underlay addresses of all nodes on the network, sorted."""
    endpoints: tuple[Endpoint, ...] = ()
    services: tuple[ServiceEntry, ...] = ()
    ports: tuple[PublishedPort, ...] = ()
    nodes: tuple[IngressNode, ...] = ()
    keys: tuple[NetworkKey, ...] = ()
    """Keys of an encrypted network; empty if unknown, since agents do not persist them."""
    sending: int = 0
    """Number of the key used for sending."""
    routing: RouteSettings | None = None
    """Set on the ingress network while any service has a route."""
    isolated: bool = False
    """Whether only `nodes` may open connections, and DNS has none of its names. Ingress network only."""
    avoided: tuple[str, ...] = ()
    """The tasks that get traffic only from nodes that cannot reach any other task of their service; see
    `PathVerdict`.
    """
    unavailable: tuple[str, ...] = ()
    """The IDs of the nodes that a broken path keeps from serving visitors. Ingress network only."""


class TableDelta(msgspec.Struct, frozen=True, kw_only=True):
    """The difference between two tables. `head` is the new table without endpoints and services."""

    head: NetworkTable
    endpoints: tuple[Endpoint, ...] = ()
    gone_endpoints: tuple[str, ...] = ()
    services: tuple[ServiceEntry, ...] = ()
    gone_services: tuple[str, ...] = ()
    has_same_members: bool = False
    """Whether `head` leaves out `peers`, `nodes` and `ports`, because they have not changed."""


def compute_delta(old: NetworkTable | None, new: NetworkTable) -> TableDelta:
    """Return the delta from `old` (None for no table) to `new`."""
    head = msgspec.structs.replace(new, endpoints=(), services=())
    endpoints, gone_endpoints = _diff_rows(old.endpoints if old else (), new.endpoints)
    services, gone_services = _diff_rows(old.services if old else (), new.services)
    return TableDelta(
        head=head,
        endpoints=endpoints,
        gone_endpoints=gone_endpoints,
        services=services,
        gone_services=gone_services,
    )


def _diff_rows[R: Endpoint | ServiceEntry](
    old: tuple[R, ...], new: tuple[R, ...]
) -> tuple[tuple[R, ...], tuple[str, ...]]:
    """Return the new or changed rows, and the IDs of those that are gone. Rows cache their hashes."""
    changed = tuple(sorted(set(new).difference(old), key=_ID))
    return changed, tuple(sorted(set(map(_ID, old)).difference(map(_ID, new))))


def without_same_members(old: NetworkTable | None, delta: TableDelta) -> TableDelta:
    """Return the delta without the lists that grow with the cluster, if `old` has the same ones."""
    head = delta.head
    if old is None or (old.peers, old.nodes, old.ports) != (head.peers, head.nodes, head.ports):
        return delta
    head = msgspec.structs.replace(head, peers=(), nodes=(), ports=())
    return msgspec.structs.replace(delta, head=head, has_same_members=True)


def apply_delta(old: NetworkTable | None, delta: TableDelta) -> NetworkTable:
    """Return `old` with `delta` applied."""
    head = delta.head
    if delta.has_same_members:
        assert old is not None, "a session begins with whole tables"
        head = msgspec.structs.replace(head, peers=old.peers, nodes=old.nodes, ports=old.ports)
    return msgspec.structs.replace(
        head,
        endpoints=_merge_rows(old.endpoints if old else (), delta.endpoints, delta.gone_endpoints),
        services=_merge_rows(old.services if old else (), delta.services, delta.gone_services),
    )


def _merge_rows[R: Endpoint | ServiceEntry](
    old: tuple[R, ...], changed: tuple[R, ...], gone: tuple[str, ...]
) -> tuple[R, ...]:
    if not changed and not gone:
        return old
    rows = {row.id: row for row in (*old, *changed)}
    for key in gone:
        rows.pop(key, None)
    return tuple(sorted(rows.values(), key=_ID))


def digest(table: NetworkTable) -> str:
    """Return a short hash of `table`, without the verdicts on paths.

    Any manager compares it with the digests that nodes report, so the previous release must compute the same.
    """
    table = msgspec.structs.replace(table, avoided=(), unavailable=())
    return hashlib.blake2b(codec.encode(table), digest_size=8).hexdigest()


def derive_mac(*parts: str) -> str:
    """Derive a locally administered unicast MAC address from `parts`.

    Never derive it from an allocated IP address, whose next owner must not match stale neighbor entries.
    """
    raw = hashlib.blake2b("\x00".join(parts).encode(), digest_size=5).digest()
    return "02:" + raw.hex(":")


def attachment_mac(owner: str, network_id: str, options: Mapping[str, str]) -> str:
    """Return the MAC address of a task or container on a network, given its driver options.

    With a fixed IP address, the MAC address is derived from that, and so moves with it to the next task. The
    neighbor caches of its clients then stay valid.
    """
    addresses = fixed.addresses(options)
    return derive_mac(addresses[0] if addresses else owner, network_id)
