"""Conflicts between the cluster's published ports and subnets, and what the nodes' hosts use.

Admission, `explain` and `net doctor` all describe them with these functions. A node that reports nothing
has no conflicts and may have any address.
"""

from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import ADDRESS
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network import addressing
from swarmpy.model.network.host_usage import HostPort, HostUsage
from swarmpy.model.objects import Network, Node, Service
from swarmpy.model.specs import Port, ServiceSpec
from swarmpy.model.text import first_few
from swarmpy.plan.allocator import pools
from swarmpy.plan.network import host_usage
from swarmpy.plan.nodes.eligibility import ineligible_reason
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

MAX_NAMED_NODES = 3
MAX_MESSAGES = 10
"""Maximum conflicts that are spelled out in a command's warnings or in an explanation."""
_LOOPBACK = "127.0.0.0/8"
_MESH_LOOPBACK_ADDRESSES = ("127.0.0.1", "127.0.1.1")
"""The only addresses in 127.0.0.0/8 on which the routing mesh publishes ports."""

Hosts = list[tuple[Node, HostUsage]]


@dataclass(frozen=True, slots=True)
class Conflict:
    """A conflict on the nodes with these hostnames. `harmful` is false if it may never have an effect."""

    nodes: tuple[str, ...]
    what: str
    help: str
    harmful: bool = True


def hosts_of(state: ClusterState, fresh: Mapping[str, HostUsage] | None = None) -> Hosts:
    """Return the nodes that are not down with their usage. `fresh` reports, by node ID, take precedence."""
    reports = {key: host_usage.sanitize(usage) for key, usage in (fresh or {}).items()}
    nodes = filter(is_reachable, state.nodes)
    return [(node, reports.get(node.id) or _current_usage(state, node)) for node in nodes]


def _current_usage(state: ClusterState, node: Node) -> HostUsage:
    """Leave out the ports of containers that a take-over has just stopped. The node reports that later."""
    usage = node.host_usage
    for takeover in state.takeovers:
        if (takeover.node_id, takeover.phase) == (node.id, "trial"):
            owners = {f"container {one.name}" for one in takeover.project.containers}
            usage = replace(usage, ports=tuple(one for one in usage.ports if one.owner not in owners))
    return usage


def messages(conflicts: Iterable[Conflict]) -> list[str]:
    """Return one line per conflict, up to `MAX_MESSAGES`."""
    lines = [f"{conflict.what}; {conflict.help}" for conflict in conflicts]
    if len(lines) > MAX_MESSAGES:
        lines[MAX_MESSAGES:] = [f"{len(lines) - MAX_MESSAGES} more conflicts: run 'swarmpy net doctor'"]
    return lines


def service_warnings(state: ClusterState, old: Service | None, new: Service) -> list[str]:
    """Return warnings for the ports that a new or updated service begins to publish."""
    added = [port for port in new.ports if old is None or port not in old.ports]
    return messages(port_conflicts(state, hosts_of(state), new, added)) if added else []


def takeover_error(state: ClusterState, spec: ServiceSpec) -> FailedPrecondition | None:
    """Return the error for a spec for which the routing mesh would begin to take a program's connections.

    A port with `mode=host` takes none, since the Engine cannot bind it.
    """
    for wanted in spec.ports:
        if not wanted.published_port or wanted.publish_mode == "host":
            continue
        port = replace(wanted, protocol=wanted.protocol.lower() or "tcp")
        users = _users(hosts_of(state), port, mesh_has_ipv6=_mesh_has_ipv6(state))
        if users and not _is_in_mesh(state, port):
            programs = ", and by ".join(f"{owner} on {_format_nodes(nodes)}" for owner, nodes in users)
            return FailedPrecondition(
                f"port {port.published_port}/{port.protocol} is used by {programs}, which would get no more "
                "connections: stop that program, publish another port, or give each its own address with "
                "the port's host_ip"
            )
    return None


def _is_in_mesh(state: ClusterState, port: Port) -> bool:
    """Return whether the mesh takes the port's connections already, for whichever service."""
    return any(
        (other.published_port, other.protocol) == (port.published_port, port.protocol)
        and other.publish_mode != "host"
        and (_is_wildcard(other.host_ip) or other.host_ip == port.host_ip)
        for service in state.services
        for other in (*service.ports, *service.requested.ports)
    )


def _mesh_has_ipv6(state: ClusterState) -> bool:
    ingress = state.ingress_network()
    return ingress is None or any(":" in subnet.subnet for subnet in ingress.subnets)


def service_conflicts(state: ClusterState, service: Service) -> list[Conflict]:
    """Return the conflicts of a service's published ports and of its networks."""
    hosts = hosts_of(state)
    networks = (state.networks.get(item.target) for item in service.view.task_template.networks)
    return [
        *port_conflicts(state, hosts, service, service.ports),
        *(conflict for network in networks if network for conflict in subnet_conflicts(hosts, network)),
    ]


def port_conflicts(
    state: ClusterState, hosts: Hosts, service: Service, ports: Iterable[Port]
) -> Iterator[Conflict]:
    """Yield the service's `ports` that a host uses, or that are bound to an address which no node has."""
    eligible = [(node, usage) for node, usage in hosts if not ineligible_reason(service, node)]
    for port in ports:
        candidates = eligible if port.publish_mode == "host" else hosts
        is_floating = state.named(ADDRESS, pools.canonical(port.host_ip)) is not None
        if (
            candidates
            and not is_floating
            and not any(_may_have(usage, port.host_ip) for _, usage in candidates)
        ):
            yield _missing_address(service, port, everywhere=len(candidates) == len(hosts))
        for owner, nodes in _users(candidates, port, mesh_has_ipv6=_mesh_has_ipv6(state)):
            yield _port_in_use(state, service, port, owner, nodes)


def route_conflicts(hosts: Hosts, numbers: Iterable[int]) -> Iterator[Conflict]:
    """Yield the hosts' programs that use these ports of the routes' proxy."""
    for number in sorted(numbers):
        for owner, nodes in _users(hosts, Port(published_port=number)):
            yield Conflict(
                _hostnames(nodes),
                f"port {number}/tcp is used by {owner} on {_format_nodes(nodes)}, and routes take its "
                "connections away",
                "stop that program, or give routes other ports with 'swarmpy swarm update "
                "--route-http-port N --route-https-port N'",
            )


def listener_conflict(hosts: Hosts, number: int) -> str:
    """Return "used by PROGRAM on NODES" if the daemons on these hosts could not listen on the port, or ""."""
    users = _users(hosts, Port(published_port=number, publish_mode="host"))
    return next((f"used by {owner} on {_format_nodes(nodes)}" for owner, nodes in users), "")


def _users(hosts: Hosts, port: Port, *, mesh_has_ipv6: bool = True) -> list[tuple[str, list[Node]]]:
    """Return each program that uses the port, with its nodes."""
    users: dict[str, list[Node]] = {}
    takes_ipv6 = mesh_has_ipv6 or port.publish_mode == "host"
    for node, usage in hosts:
        reached = (used for used in usage.ports if takes_ipv6 or ":" not in used.address)
        for owner in {_describe(used) for used in reached if _collides(port, used, usage)}:
            users.setdefault(owner, []).append(node)
    return sorted(users.items())


def subnet_conflicts(hosts: Hosts, network: Network) -> Iterator[Conflict]:
    """Yield the hosts' routes that overlap the network's subnets."""
    for subnet in network.subnets:
        routers: dict[str, list[Node]] = {}
        for node, usage in hosts:
            # One route per node is enough. The last is the most specific.
            overlapping = [
                route for route in usage.routes if addressing.overlaps(subnet.subnet, route.subnet)
            ]
            for route in overlapping[-1:]:
                interface = f" ({route.interface})" if route.interface else ""
                routers.setdefault(route.subnet + interface, []).append(node)
        for destination, nodes in sorted(routers.items()):
            yield Conflict(
                _hostnames(nodes),
                f"subnet {subnet.subnet} of network {network.name} overlaps the route to {destination} on "
                f"{_format_nodes(nodes)}: its containers cannot reach outside hosts in the overlap",
                "if they need to, recreate the network with another --subnet",
                harmful=False,
            )


def _addresses_of(usage: HostUsage, host_ip: str) -> list[str]:
    """Return the addresses that a port's `host_ip` stands for on this host."""
    if addressing.is_interface(host_ip):
        return [item.address for item in usage.addresses if item.interface == host_ip]
    address = pools.canonical(host_ip)
    known = any(item.address == address for item in usage.addresses)
    return [address] if known or (address and addressing.in_subnet(address, _LOOPBACK)) else []


def _may_have(usage: HostUsage, host_ip: str) -> bool:
    """Return false only if the host is known to lack `host_ip`. Link-local addresses are not reported."""
    if _is_wildcard(host_ip) or not usage.addresses or pools.canonical(host_ip).startswith("fe80:"):
        return True
    return bool(_addresses_of(usage, host_ip))


def _is_wildcard(host_ip: str) -> bool:
    return not host_ip or pools.canonical(host_ip) in host_usage.WILDCARDS


def _collides(port: Port, used: HostPort, usage: HostUsage) -> bool:
    if used.protocol != port.protocol or not used.first <= port.published_port <= used.last:
        return False
    if not used.address:
        return _may_have(usage, port.host_ip)
    if port.publish_mode != "host" and _bypasses_mesh(used.address):
        return False
    return _is_wildcard(port.host_ip) or used.address in (port.host_ip, *_addresses_of(usage, port.host_ip))


def _bypasses_mesh(address: str) -> bool:
    return addressing.in_subnet(address, _LOOPBACK) and address not in _MESH_LOOPBACK_ADDRESSES


def _describe(used: HostPort) -> str:
    owner = used.owner or "the kernel or an unknown program"
    return f"{owner} (bound to {used.address})" if used.address else owner


def _port_in_use(
    state: ClusterState, service: Service, port: Port, owner: str, nodes: list[Node]
) -> Conflict:
    what = f"{_format_port(service, port)} is also used by {owner} on {_format_nodes(nodes)}"
    if port.publish_mode != "host":
        return Conflict(
            _hostnames(nodes),
            f"{what}: the routing mesh sends its new connections to the service instead",
            "publish another port, or limit the port to another address with host_ip",
        )
    tasks = (state.task_map_of(service.id) or {}).values()
    assigned = {task.node_id for task in tasks if task.desired <= TaskState.RUNNING}
    return Conflict(
        _hostnames(nodes),
        f"{what}: tasks cannot start there",
        "publish another port, or keep the service away with a --constraint",
        harmful=any(node.id in assigned for node in nodes),
    )


def _missing_address(service: Service, port: Port, *, everywhere: bool) -> Conflict:
    nodes = "no node" if everywhere else "no node that can run the service"
    missing = "an interface of that name with an address" if addressing.is_interface(port.host_ip) else "it"
    return Conflict(
        (),
        f"{_format_port(service, port)} is unreachable: it is published on {port.host_ip}, but {nodes} has "
        f"{missing}",
        "correct host_ip, or add the address to a node",
    )


def _format_port(service: Service, port: Port) -> str:
    return f"port {port.published_port or port.target_port}/{port.protocol} of service {service.name}"


def _hostnames(nodes: Iterable[Node]) -> tuple[str, ...]:
    return tuple(sorted(node.hostname for node in nodes))


def _format_nodes(nodes: list[Node]) -> str:
    names = _hostnames(nodes)
    return f"{'node' if len(names) == 1 else 'nodes'} {first_few(names, MAX_NAMED_NODES)}"
