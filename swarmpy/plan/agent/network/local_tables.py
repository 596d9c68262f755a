"""Derivation of one node's desired kernel state from the network tables.

Covers links, forwarding entries, sandbox load balancers and the routing mesh.
"""

from collections.abc import Callable, Collection, Hashable, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from enum import Enum, auto
from functools import cached_property, lru_cache
from operator import attrgetter
from typing import NamedTuple

import msgspec

from swarmpy.model.network import addressing
from swarmpy.model.network.dataplane import (
    DnsPath,
    Link,
    MeshPort,
    MeshTable,
    Neighbor,
    Return,
    SandboxTable,
    VethPort,
    VirtualService,
)
from swarmpy.model.network.tables import (
    PROBE_PORT,
    Endpoint,
    IngressNode,
    NetworkTable,
    PublishedPort,
    encrypted_port,
)
from swarmpy.plan.allocator import pools

# ---------------------------------------------------------------- links and forwarding


def desired_link(table: NetworkTable, node_id: str, local: str, veths: Iterable[VethPort] = ()) -> Link:
    """Return the network's links on this node. On the ingress network, each node has its own IP and MAC.

    A container keeps its initial MTU, so the links' MTU never drops below that of the existing `veths`.
    Otherwise a joining node that lowers the network's MTU would make the links drop those containers'
    packets.
    """
    node = _ingress_node(table, node_id)
    if not table.ingress:
        gateways = table.gateways
        mac = ""
    elif node is None:
        gateways = ()
        mac = ""
    else:
        lengths = {pools.ip_version(cidr): cidr.partition("/")[2] for cidr in table.subnets}
        gateways = tuple(f"{address}/{lengths[pools.ip_version(address)]}" for address in node.addresses)
        mac = node.mac
    return Link(
        network_id=table.id,
        vni=table.vni,
        mtu=max({veth.mtu for veth in veths} | {table.mtu}),
        local=local,
        port=encrypted_port(table.port) if table.encrypted else table.port,
        gateways=gateways,
        bridge_mac=mac,
    )


def _ingress_node(table: NetworkTable, node_id: str) -> IngressNode | None:
    return next((node for node in table.nodes if node.id == node_id), None)


def local_vtep(tables: Mapping[str, NetworkTable], node_id: str) -> str:
    """Return this node's VTEP address as other nodes know it, or "" if no table has it."""
    for table in tables.values():
        node = _ingress_node(table, node_id)
        if node is not None:
            return node.vtep
        for endpoint in table.endpoints:
            if endpoint.node_id == node_id:
                return endpoint.vtep
    return ""


def dns_addresses(table: NetworkTable) -> tuple[str, ...]:
    """Return the DNS server addresses: the network's gateways, which only local containers can reach."""
    return () if table.ingress else tuple(cidr.partition("/")[0] for cidr in table.gateways)


def neighbours(table: NetworkTable, node_id: str) -> list[Neighbor]:
    """Return the network's neighbors on other nodes."""
    remote: list[Endpoint | IngressNode] = [one for one in table.endpoints if one.node_id != node_id]
    remote += [node for node in table.nodes if node.id != node_id]
    return [Neighbor(one.mac, one.vtep, one.addresses) for one in remote if one.vtep]


def on_link_subnets(table: NetworkTable, addresses: Collection[str]) -> tuple[str, ...]:
    """Return the subnets that need an on-link route in a container with `addresses` (CIDRs).

    All of a network's subnets share one L2 segment. Subnets of an IP version for which the container has no
    address are omitted.
    """
    versions = {pools.ip_version(address) for address in addresses}
    return tuple(
        subnet
        for subnet in table.subnets
        if pools.ip_version(subnet) in versions
        and not any(addressing.in_subnet(address, subnet) for address in addresses)
    )


# ---------------------------------------------------------------- load balancers


class _Backends(NamedTuple):
    """The endpoints that get a service's new connections. Those that are not `serving` get `percent`."""

    endpoints: tuple[Endpoint, ...] = ()
    percent: int = 0

    def split(self, addresses: Callable[[Endpoint], Iterable[str]]) -> _Split:
        """Return the addresses, those among them that are weighted as canaries, and their share."""
        stable = sorted(item for one in self.endpoints if one.serving for item in addresses(one))
        canaries = sorted(item for one in self.endpoints if not one.serving for item in addresses(one))
        if canaries and self.percent == 100:
            return _Split(tuple(canaries))
        if canaries and stable:
            return _Split(tuple(sorted(stable + canaries)), tuple(canaries), self.percent)
        return _Split(tuple(stable))


class _Split(NamedTuple):
    backends: tuple[str, ...]
    canaries: tuple[str, ...] = ()
    percent: int = 0


def _backends(table: NetworkTable, service_ids: Set[str]) -> dict[str, _Backends]:
    shares = {entry.id: entry.canary.percent for entry in table.services if entry.canary}
    found: dict[str, list[Endpoint]] = {}
    for one in table.endpoints:
        if one.service_id in service_ids and (one.serving or (one.canary and shares.get(one.service_id))):
            found.setdefault(one.service_id, []).append(one)
    return {key: _Backends(tuple(items), shares.get(key, 0)) for key, items in found.items()}


def _same_family(address: str, others: Iterable[str]) -> tuple[str, ...]:
    return tuple(other for other in others if (":" in other) == (":" in address))


def _virtual_services(table: NetworkTable) -> tuple[VirtualService, ...]:
    services = [entry for entry in table.services if entry.vips]
    backends = _backends(table, {entry.id for entry in services})
    result: list[VirtualService] = []
    for entry in services:
        found = backends.get(entry.id, _Backends())
        build = _cached_service if len(found.endpoints) <= _MAX_CACHED_BACKENDS else _virtual_service
        result += (build(vip, found) for vip in entry.vips)
    return tuple(result)


def _virtual_service(vip: str, backends: _Backends) -> VirtualService:
    return VirtualService(vip, *backends.split(lambda one: _same_family(vip, one.addresses)))


_cached_service = lru_cache(maxsize=512)(_virtual_service)
"""Most services outlast a version of their table, and identical objects compare quickly."""
_MAX_CACHED_BACKENDS = 32
"""Bounds the memory of outdated entries."""


class Difference(Enum):
    """How a programmed load balancer differs from the desired one, which decides how long it may wait."""

    NONE = auto()
    MORE_BACKENDS = auto()
    """It reaches every service, and lacks at most some of their backends."""
    FIRST_BACKENDS = auto()
    """It lacks only backends, but all of them for some service."""
    OTHER = auto()
    """It has a backend that was removed, or differs in its services or settings."""


def mesh_suffices(current: MeshTable, desired: MeshTable) -> bool:
    """Return whether `current` reaches every service of `desired`, and lacks at most some backends."""
    if replace(current, ports=()) != replace(desired, ports=()):
        return False
    return _compare(_backends_by_port(current), _backends_by_port(desired)) is Difference.MORE_BACKENDS


def _backends_by_port(mesh: MeshTable) -> dict[Hashable, Collection[Hashable]]:
    found: dict[Hashable, Collection[Hashable]] = {}
    for port in mesh.ports:
        backends: Collection[Hashable] = port.backend_ports().items() if port.elsewhere else port.backends
        found[replace(port, backends=(), elsewhere=())] = backends
    return found


def _compare_services(current: Sequence[VirtualService], desired: Sequence[VirtualService]) -> Difference:
    if len(current) != len(desired):
        return Difference.OTHER
    pairs = [(old, new) for old, new in zip(current, desired, strict=True) if old is not new]
    return _compare(
        {(old.vip, old.canaries, old.percent): old.backends for old, _ in pairs},
        {(new.vip, new.canaries, new.percent): new.backends for _, new in pairs},
    )


def _compare(
    current: Mapping[Hashable, Collection[Hashable]], desired: Mapping[Hashable, Collection[Hashable]]
) -> Difference:
    if current.keys() != desired.keys():
        return Difference.OTHER
    difference = Difference.MORE_BACKENDS
    for key, backends in desired.items():
        if not set(current[key]) <= set(backends):
            return Difference.OTHER
        if backends and not current[key]:
            difference = Difference.FIRST_BACKENDS
    return difference


def backend_ids(tables: Mapping[str, NetworkTable]) -> set[str]:
    """Return the tasks that may get new connections."""
    return {one.id for table in tables.values() for one in table.endpoints if one.serving or one.canary}


def _first_address(version: int, addresses: Iterable[str]) -> str:
    """Return the first address of IP version `version`, or ""."""
    for address in addresses:
        if (":" in address) == (version == 6):
            return address
    return ""


def _return_routes(table: NetworkTable, *, ipv6: bool) -> tuple[Return, ...]:
    return tuple(
        Return(node.number, node.mac, address, _first_address(6, node.addresses) if ipv6 else "")
        for node in table.nodes
        if (address := _first_address(4, node.addresses))
    )


class _Shared(NamedTuple):
    """What a network adds to the table of every sandbox on it. Most changes of its table leave this alone."""

    services: tuple[VirtualService, ...]
    nodes: tuple[IngressNode, ...]
    dns_server: str
    ingress: bool
    isolated: bool
    internal: bool


class _Network:
    """One version of a network's table, as its sandboxes need it."""

    def __init__(self, table: NetworkTable) -> None:
        self.table = table
        self.addresses = {one.id: one.addresses for one in table.endpoints}
        self.internal_tasks = {one.id for one in table.endpoints if one.internal}
        server = _first_address(4, dns_addresses(table))
        self.shared = _Shared(
            _virtual_services(table), table.nodes, server, table.ingress, table.isolated, table.internal
        )

    @cached_property
    def returns(self) -> tuple[Return, ...]:
        """The return routes of a sandbox without IPv6."""
        return _return_routes(self.table, ipv6=False)

    @cached_property
    def returns6(self) -> tuple[Return, ...]:
        """The return routes of a sandbox with IPv6."""
        return _return_routes(self.table, ipv6=True)


def _affected_tasks(old: _Network | None, new: _Network | None) -> set[str]:
    """Return the tasks whose sandbox tables may differ between two versions of a network."""
    if old is not None and new is not None and old.shared == new.shared:
        return {key for key, _ in old.addresses.items() ^ new.addresses.items()}
    return {key for one in (old, new) if one is not None for key in one.addresses}


def _dns_path(task_id: str, networks: Sequence[_Network]) -> DnsPath | None:
    """Return the path to the first network's DNS server. Each answers for all of a container's networks."""
    internal = all(one.shared.internal or task_id in one.internal_tasks for one in networks)
    for network in networks:
        if network.shared.dns_server and (client := _first_address(4, network.addresses[task_id])):
            return DnsPath(client, network.shared.dns_server, internal)
    return None


class Comparison(NamedTuple):
    """A sandbox's path, its programmed and its desired table, and how they differ."""

    path: str
    programmed: SandboxTable | None
    table: SandboxTable
    difference: Difference


class SandboxTables:
    """Builds and compares sandbox tables. It keeps the results that an `update` does not affect.

    A new instance must always give the same results.
    """

    def __init__(self, tables: Mapping[str, NetworkTable] = frozendict()) -> None:
        self._networks: dict[str, _Network] = {}
        self._services: dict[tuple[str, ...], tuple[VirtualService, ...]] = {}
        """By the IDs of a sandbox's networks. Many containers share these tuples."""
        self._comparisons: dict[str, Comparison] = {}
        """By task ID."""
        self.update(tables)

    def update(self, tables: Mapping[str, NetworkTable]) -> None:
        """Follow a change of the network tables."""
        before = self._networks
        self._networks = {
            key: before[key] if key in before and before[key].table is table else _Network(table)
            for key, table in sorted(tables.items())
        }
        for key in before.keys() | self._networks.keys():
            if before.get(key) is not self._networks.get(key):
                self._services = {ids: found for ids, found in self._services.items() if key not in ids}
                for task_id in _affected_tasks(before.get(key), self._networks.get(key)):
                    self._comparisons.pop(task_id, None)

    def table(self, task_id: str) -> SandboxTable | None:
        """Return the desired table for the task's sandbox, or None if the task is in no network table."""
        networks = [one for one in self._networks.values() if task_id in one.addresses]
        if not networks:
            return None
        address = address6 = ""
        returns: tuple[Return, ...] = ()
        peers: tuple[str, ...] = ()
        for network in networks:
            if network.shared.ingress:
                address = _first_address(4, network.addresses[task_id])
                address6 = _first_address(6, network.addresses[task_id])
                returns = network.returns6 if address6 else network.returns
                peers = tuple(map(attrgetter("mac"), returns)) if network.shared.isolated else ()
        ids = tuple(one.table.id for one in networks)
        if ids not in self._services:
            services = [service for one in networks for service in one.shared.services]
            self._services[ids] = tuple(sorted(services, key=attrgetter("vip")))
        return SandboxTable(
            self._services[ids], address, returns, address6, peers, _dns_path(task_id, networks)
        )

    def compare(self, paths: Mapping[str, str], programmed: Mapping[str, SandboxTable]) -> list[Comparison]:
        """Compare the sandboxes at `paths`, which are by task ID, with what is `programmed` there."""
        known = self._comparisons
        self._comparisons = {}
        differences: dict[tuple[int, int], Difference] = {}
        for task_id, path in sorted(paths.items()):
            current = programmed.get(path)
            last = known.get(task_id)
            if last is not None and last.path == path and last.programmed is current:
                self._comparisons[task_id] = last
            elif table := last.table if last else self.table(task_id):
                self._comparisons[task_id] = Comparison(
                    path, current, table, _compare_tables(current, table, differences)
                )
        return list(self._comparisons.values())


def _compare_tables(
    current: SandboxTable | None, desired: SandboxTable, known: dict[tuple[int, int], Difference]
) -> Difference:
    """`known` collects the differences between tuples of services, by their identities."""
    if current is None or not current.has_settings_of(desired):
        return Difference.OTHER
    key = id(current.services), id(desired.services)
    if key not in known:
        is_same = current.services == desired.services
        known[key] = Difference.NONE if is_same else _compare_services(current.services, desired.services)
    return known[key]


# ---------------------------------------------------------------- routing mesh


def desired_mesh(
    table: NetworkTable, node_id: str, reserved_ports: Set[int] = frozenset()
) -> MeshTable | None:
    """Return this node's routing mesh from the ingress table, or None if the node is not in it.

    The node's own ports are never published: it would be cut off and never learn that the port was withdrawn.
    """
    node = _ingress_node(table, node_id)
    if node is None:
        return None
    backends = _backends(table, {port.service_id for port in table.ports})
    ipv6 = bool(_first_address(6, node.addresses))
    udp = {PROBE_PORT, table.port, encrypted_port(table.port)}
    reserved = {"tcp": reserved_ports, "udp": udp}
    ports = [
        port
        for port in (*table.ports, *_proxy_ports(table))
        if port.published not in reserved.get(port.protocol, ())
    ]
    return MeshTable(
        network_id=table.id,
        addresses=node.addresses,
        ports=tuple(
            sorted(
                _mesh_port(port, backends.get(port.service_id, _Backends()), node_id, ipv6=ipv6)
                for port in ports
            )
        ),
        hosts=tuple(sorted((port.protocol, port.published, port.host) for port in ports)),
    )


def _proxy_ports(table: NetworkTable) -> list[PublishedPort]:
    """Return the ports of the routes' proxy. They have no backends, so the namespace delivers them to it."""
    numbers = {table.routing.http_port, table.routing.https_port} if table.routing else set()
    numbers -= {port.published for port in table.ports if port.protocol == "tcp"}
    return [PublishedPort(service_id="-", protocol="tcp", published=one, target=one) for one in numbers]


def _mesh_port(port: PublishedPort, backends: _Backends, node_id: str, *, ipv6: bool) -> MeshPort:
    target_overrides: dict[str, int] = {}

    def addresses(item: Endpoint) -> list[str]:
        target = _target_port(port, item) if item.targets else port.target
        if not target or (port.source == "local" and item.node_id != node_id):
            return []
        usable = [address for address in item.addresses if ipv6 or ":" not in address]
        if target != port.target:
            target_overrides.update(dict.fromkeys(usable, target))
        return usable

    split = backends.split(addresses)
    elsewhere = tuple((one, target_overrides[one]) for one in split.backends if one in target_overrides)
    return MeshPort(
        port.protocol,
        port.published,
        port.target,
        split.backends,
        port.source == "snat",
        elsewhere,
        split.canaries,
        split.percent,
    )


def _target_port(port: PublishedPort, endpoint: Endpoint) -> int:
    """Return the backend's target port for `port`, or 0 if it gets none of that port's traffic."""
    targets = {(protocol, published): target for protocol, published, target in endpoint.targets}
    return targets.get((port.protocol, port.published), port.target)


def keep_endpoints(
    table: NetworkTable, previous: NetworkTable | None, nodes: Collection[str]
) -> NetworkTable:
    """Return `table` with the endpoints on `nodes` taken from `previous`.

    A restored leader knows those nodes only from its backup, and this node's last table is newer than that.
    """
    if previous is None or not nodes:
        return table
    current = [item for item in table.endpoints if item.node_id not in nodes]
    taken = {address for item in current for address in item.addresses}
    by_name = {service.name: service.id for service in table.services}
    recreated = {service.id: by_name.get(service.name, service.id) for service in previous.services}
    kept = [
        msgspec.structs.replace(item, service_id=recreated.get(item.service_id, item.service_id))
        for item in previous.endpoints
        if item.node_id in nodes and taken.isdisjoint(item.addresses)
    ]
    return msgspec.structs.replace(
        table,
        endpoints=tuple(sorted((*current, *kept), key=lambda item: item.id)),
        peers=tuple(sorted({*table.peers, *(item.vtep for item in kept)})),
    )
