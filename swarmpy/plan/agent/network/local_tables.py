"""A node's share of its networks: what their tables mean for the kernel of one node.

What belongs here: from a table to links, forwarding entries, sandboxes, the mesh, without a look at what the
kernel holds. What does not: comparing (reconcile.py), what tables say (plan/network/tables.py).
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence, Set
from dataclasses import replace

from swarmpy.model import addressing
from swarmpy.model.dataplane import (
    Link,
    MeshPort,
    MeshTable,
    Neighbour,
    Plug,
    Return,
    SandboxTable,
    VirtualService,
)
from swarmpy.model.network_tables import (
    Endpoint,
    IngressNode,
    NetworkTable,
    PublishedPort,
    ServiceEntry,
    sealed_port,
)
from swarmpy.plan.agent.network.probes import PORT as PROBES
from swarmpy.plan.allocator import pools

# ---------------------------------------------------------------- links and forwarding


def link_of(table: NetworkTable, node_id: str, local: str, plugs: Iterable[Plug] = ()) -> Link:
    """The links of the network on this node. In the ingress network each node has its own address and MAC.

    `plugs` are there already. A container keeps the MTU that it began with: should the network have become
    narrower since, by a node that joined it, its links would drop what such a container sends to anybody."""
    own = _own(table, node_id)
    if not table.ingress:
        gateways, mac = table.gateways, ""
    elif own is None:
        gateways, mac = (), ""
    else:
        lengths = {":" in cidr: cidr.partition("/")[2] for cidr in table.subnets}
        gateways = tuple(f"{one}/{lengths[':' in one]}" for one in own.addresses)
        mac = own.mac
    return Link(
        network_id=table.id, vni=table.vni, mtu=max([table.mtu, *(one.mtu for one in plugs)]), local=local,
        port=sealed_port(table.port) if table.encrypted else table.port,
        gateways=gateways, bridge_mac=mac,
    )  # fmt: skip


def _own(table: NetworkTable, node_id: str) -> IngressNode | None:
    return next((one for one in table.nodes if one.id == node_id), None)


def local_of(tables: Mapping[str, NetworkTable], node_id: str) -> str:
    """This node's VXLAN address, as the other nodes know it; "" where no table tells."""
    for table in tables.values():
        own = _own(table, node_id)
        if own is not None:
            return own.vtep
        for endpoint in table.endpoints:
            if endpoint.node_id == node_id:
                return endpoint.vtep
    return ""


def served_at(table: NetworkTable) -> tuple[str, ...]:
    """Where names are served: at the network's gateways, which only this node's containers reach."""
    return () if table.ingress else tuple(cidr.partition("/")[0] for cidr in table.gateways)


def neighbours(table: NetworkTable, node_id: str) -> Iterable[Neighbour]:
    """The network's stations on other nodes."""
    for endpoint in table.endpoints:
        if endpoint.node_id != node_id and endpoint.vtep:
            yield Neighbour(endpoint.mac, endpoint.vtep, endpoint.addresses)
    for node in table.nodes:
        if node.id != node_id and node.vtep:
            yield Neighbour(node.mac, node.vtep, node.addresses)


def beside(table: NetworkTable, addresses: Collection[str]) -> tuple[str, ...]:
    """The subnets of the network, all on one wire, in which a container with these addresses (CIDR) has none:
    it needs a route to them. Of a version that it has no address of, it reaches nothing."""
    own = {pools.version(one) for one in addresses}
    return tuple(
        subnet for subnet in table.subnets
        if pools.version(subnet) in own and not any(addressing.inside(one, subnet) for one in addresses)
    )  # fmt: skip


# ---------------------------------------------------------------- balancers


def _backends(table: NetworkTable) -> dict[str, list[Endpoint]]:
    found: dict[str, list[Endpoint]] = {}
    for endpoint in table.endpoints:
        if endpoint.serving:
            found.setdefault(endpoint.service_id, []).append(endpoint)
    return found


def _same_kind(address: str, others: Iterable[str]) -> tuple[str, ...]:
    return tuple(one for one in others if (":" in one) == (":" in address))


def _services(table: NetworkTable) -> tuple[VirtualService, ...]:
    backends = _backends(table)

    def of(entry: ServiceEntry, vip: str) -> VirtualService:
        serving = backends.get(entry.id, ())
        return VirtualService(
            vip, tuple(sorted(one for end in serving for one in _same_kind(vip, end.addresses)))
        )

    return tuple(of(entry, vip) for entry in table.services for vip in entry.vips)


def mesh_suffices(held: MeshTable, wanted: MeshTable) -> bool:
    """Like `Sandboxes.suffices`, for the routing mesh."""
    same = replace(held, ports=()) == replace(wanted, ports=())
    return same and _reach_all(_by_port(held), _by_port(wanted))


def _by_port(mesh: MeshTable) -> dict[Hashable, Collection[Hashable]]:
    found: dict[Hashable, Collection[Hashable]] = {}
    for one in mesh.ports:
        reached: Collection[Hashable] = one.places().items() if one.elsewhere else one.backends
        found[replace(one, backends=(), elsewhere=())] = reached
    return found


def _reach_all(
    held: Mapping[Hashable, Collection[Hashable]], wanted: Mapping[Hashable, Collection[Hashable]]
) -> bool:
    return held.keys() == wanted.keys() and all(
        bool(held[key]) == bool(backends) and set(held[key]) <= set(backends)
        for key, backends in wanted.items()
    )


def _only(version: int, addresses: Iterable[str]) -> str:
    """The first address of that IP version, "" where there is none."""
    return next((one for one in addresses if (":" in one) == (version == 6)), "")


def _returns(table: NetworkTable, *, six: bool) -> tuple[Return, ...]:
    return tuple(
        Return(node.number, node.mac, address, _only(6, node.addresses) if six else "")
        for node in table.nodes
        if (address := _only(4, node.addresses))
    )


class Sandboxes:
    """Tables of sandboxes. What containers on the same networks have in common is worked out once."""

    def __init__(self, tables: Mapping[str, NetworkTable]) -> None:
        self._tables = tables
        self._services: dict[tuple[str, ...], tuple[VirtualService, ...]] = {}
        self._returns: dict[tuple[str, bool], tuple[Return, ...]] = {}
        self._homes: dict[str, list[tuple[NetworkTable, Endpoint]]] | None = None
        self._enough: dict[tuple[int, int], bool] = {}

    def _of_task(self, task_id: str) -> list[tuple[NetworkTable, Endpoint]]:
        if self._homes is None:
            self._homes = {}
            for _, table in sorted(self._tables.items()):
                for endpoint in table.endpoints:
                    self._homes.setdefault(endpoint.id, []).append((table, endpoint))
        return self._homes.get(task_id, [])

    def table(self, task_id: str) -> SandboxTable | None:
        """What the namespace of the task's container is to hold; None where the task is in no table."""
        homes = self._of_task(task_id)
        if not homes:
            return None
        address = address6 = ""
        returns: tuple[Return, ...] = ()
        for table, endpoint in homes:
            if table.ingress:
                address, address6 = _only(4, endpoint.addresses), _only(6, endpoint.addresses)
                returns = self._returns_of(table, six=bool(address6))
        return SandboxTable(self._services_of([table for table, _ in homes]), address, returns, address6)

    def suffices(self, held: SandboxTable, wanted: SandboxTable) -> bool:
        """Whether who balances as `held` says reaches every service of `wanted`, which is of this table, and
        none of its tasks that is to be left alone: no more than some of the others are not asked yet."""
        if replace(held, services=()) != replace(wanted, services=()):
            return False
        both = id(held.services), id(wanted.services)  # they are many containers' own
        if both not in self._enough:
            self._enough[both] = _reach_all(
                {one.vip: one.backends for one in held.services},
                {one.vip: one.backends for one in wanted.services},
            )
        return self._enough[both]

    def _services_of(self, tables: Sequence[NetworkTable]) -> tuple[VirtualService, ...]:
        names = tuple(table.id for table in tables)
        if names not in self._services:
            found = (one for table in tables for one in _services(table))
            self._services[names] = tuple(sorted(found))
        return self._services[names]

    def _returns_of(self, table: NetworkTable, *, six: bool) -> tuple[Return, ...]:
        if (table.id, six) not in self._returns:
            self._returns[table.id, six] = _returns(table, six=six)
        return self._returns[table.id, six]


# ---------------------------------------------------------------- the routing mesh


def mesh_of(table: NetworkTable, node_id: str, listening: Set[int] = frozenset()) -> MeshTable | None:
    """The mesh of this node by the ingress network's table; None where it takes no part. What the node itself
    listens on is never taken, whatever is published: it would not hear that the port was withdrawn."""
    own = _own(table, node_id)
    if own is None:
        return None
    backends = _backends(table)
    six = bool(_only(6, own.addresses))
    udp = {PROBES, table.port, sealed_port(table.port)}
    taken = {"tcp": listening, "udp": udp}
    ports = [one for one in table.ports if one.published not in taken.get(one.protocol, ())]
    return MeshTable(
        network_id=table.id,
        addresses=own.addresses,
        ports=tuple(sorted(_port(one, backends.get(one.service_id, []), node_id, six=six) for one in ports)),
        hosts=tuple(sorted((one.protocol, one.published, one.host) for one in ports)),
    )


def _port(port: PublishedPort, serving: list[Endpoint], node_id: str, *, six: bool) -> MeshPort:
    addresses: list[str] = []
    elsewhere: list[tuple[str, int]] = []
    for one in serving:
        target = _target(port, one) if one.targets else port.target
        if not target or (port.source == "local" and one.node_id != node_id):
            continue
        reached = [address for address in one.addresses if six or ":" not in address]
        addresses += reached
        if target != port.target:
            elsewhere += ((address, target) for address in reached)
    return MeshPort(
        port.protocol, port.published, port.target, tuple(sorted(addresses)), port.source == "snat",
        tuple(sorted(elsewhere)),
    )  # fmt: skip


def _target(port: PublishedPort, endpoint: Endpoint) -> int:
    """Where this backend listens for the port; 0 where it gets none of its traffic."""
    own = {(protocol, published): target for protocol, published, target in endpoint.targets}
    return own.get((port.protocol, port.published), port.target)
