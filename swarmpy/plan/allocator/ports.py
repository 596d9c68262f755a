"""Published port allocation. The routing mesh has one cluster-wide port space per protocol."""

from collections.abc import Callable

from msgspec.structs import asdict, replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.network.tables import PROBE_PORT, encrypted_port
from swarmpy.model.objects import AllocatedPort, Service
from swarmpy.model.specs import Port
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.lookup.routes import cluster_settings

DYNAMIC_PORT_START, DYNAMIC_PORT_END = 30000, 32767
"""The range for dynamically assigned ports, as in Swarm."""


def resolve(
    state: ClusterState, service_id: str, requested: tuple[Port, ...], previous: tuple[AllocatedPort, ...]
) -> tuple[AllocatedPort, ...]:
    """Return the service's ports with dynamic ones assigned, reusing the numbers in `previous`.

    Dynamic host-mode ports stay 0 and are chosen by the Engine. Raises InvalidArgument if a port is in use,
    and FailedPrecondition if the dynamic range is exhausted.
    """
    if not requested:  # common case: avoids a quadratic scan when many services are created at once
        return ()
    taken = {
        (port.protocol, port.published_port): (port.publish_mode, other)
        for other in state.services.rows.values()
        if other.id != service_id
        for port in other.ports
        if port.published_port
    }
    normalized = [
        replace(port, protocol=port.protocol or "tcp", publish_mode=port.publish_mode or "ingress")
        for port in requested
    ]
    for port in normalized:
        if port.published_port:
            _check_conflict(port, taken)
    cluster_ports = reserved_ports(state)
    for port in normalized:
        if port.publish_mode != "host":
            _check_not_reserved(port, cluster_ports)
    assigned = {(port.protocol, port.published_port) for port in normalized if port.published_port}
    # Reuse previous numbers first, so that a new port cannot take the number of an existing one.
    retained = [
        _assign_port(port, assigned, lambda port: _previous_port(port, previous, assigned))
        for port in normalized
    ]
    chosen = (
        _assign_port(
            port,
            assigned,
            lambda port: _next_free_port(
                state, port.protocol, assigned | taken.keys() | cluster_ports.keys()
            ),
        )
        for port in retained
    )
    return tuple(AllocatedPort(**asdict(port)) for port in chosen)


def ingress_ports(state: ClusterState) -> dict[tuple[str, int], Service]:
    """Map each (protocol, port) published through the routing mesh to its service."""
    return {
        (port.protocol, port.published_port): service
        for service in state.services
        for port in service.ports
        if port.publish_mode != "host" and port.published_port
    }


def has_routes(state: ClusterState) -> bool:
    """Return whether a service or the dashboard has a route, so that every proxy takes its two ports."""
    return state.has_dashboard or any(service.view.routes for service in state.services.rows.values())


def route_ports(state: ClusterState) -> tuple[int, ...]:
    """Return the TCP ports on which the nodes serve routes; none while there is no route."""
    if not has_routes(state):
        return ()
    settings = cluster_settings(state)
    return settings.http_port, settings.https_port


def reserved_ports(state: ClusterState) -> dict[tuple[str, int], str]:
    """Map each (protocol, port) that the cluster itself uses to its purpose.

    The routing mesh intercepts a port on every node before any local listener. Publishing one of these would
    isolate the nodes, even from the update that unpublishes it. (Agents also exclude their own ports from the
    mesh, so the service would be unreachable there.)
    """
    ports = {("udp", PROBE_PORT): "node probes"} | {("tcp", one): "routes" for one in route_ports(state)}
    if state.cluster is not None:
        ports["udp", state.cluster.data_path_port] = "overlay networks"
        ports["udp", encrypted_port(state.cluster.data_path_port)] = "encrypted networks"
        if state.cluster.wireguard is not None:
            ports["udp", state.cluster.wireguard.port] = "WireGuard"
        if state.cluster.api is not None and state.cluster.api.port:
            ports["tcp", state.cluster.api.port] = "the API listener"
    for node in state.nodes:
        number = node.manager_address.rpartition(":")[2]
        if number.isdigit():
            ports["tcp", int(number)] = "managers"
        if node.listen_port and node.view.role == "manager":
            ports["tcp", node.listen_port] = "managers"
    return ports


def shadowed_ports(state: ClusterState) -> tuple[tuple[Service, Port, str], ...]:
    """Return published ports that collide with reserved ones, as (service, port, purpose). Admission rejects
    these, but a port can become reserved after it was published.
    """
    cluster_ports = reserved_ports(state)
    return tuple(
        (service, port, cluster_ports[port.protocol, port.published_port])
        for service in state.services
        for port in service.ports
        if port.publish_mode != "host" and (port.protocol, port.published_port) in cluster_ports
    )


def _check_not_reserved(port: Port, cluster_ports: dict[tuple[str, int], str]) -> None:
    owner = cluster_ports.get((port.protocol, port.published_port))
    if owner is not None:
        raise InvalidArgument(
            f"port '{port.published_port}/{port.protocol}' cannot be published through the routing "
            f"mesh: it is reserved for {owner}; choose another port, or publish with mode=host"
        )


def _assign_port(port: Port, assigned: set[tuple[str, int]], choose: Callable[[Port], int]) -> Port:
    """Fill in a dynamic ingress port using `choose` (0 leaves it unset), and record it in `assigned`."""
    if port.published_port or port.publish_mode == "host":
        return port
    number = choose(port)
    if number:
        assigned.add((port.protocol, number))
    return replace(port, published_port=number)


def _check_conflict(port: Port, taken: dict[tuple[str, int], tuple[str, Service]]) -> None:
    mode, other = taken.get((port.protocol, port.published_port), ("", None))
    if other is None or (mode == "host" and port.publish_mode == "host"):
        return  # host-mode ports are per node, so services on different nodes can share one
    kind = "a host-published port" if mode == "host" else "an ingress port"
    raise InvalidArgument(
        f"port '{port.published_port}' is already in use by service '{other.name}' ({other.id}) as {kind}"
    )


def _previous_port(port: Port, previous: tuple[AllocatedPort, ...], assigned: set[tuple[str, int]]) -> int:
    for old in previous:
        same = (old.protocol, old.target_port, old.publish_mode) == (
            port.protocol,
            port.target_port,
            port.publish_mode,
        )
        if same and (old.protocol, old.published_port) not in assigned:
            return old.published_port
    return 0


def _next_free_port(state: ClusterState, protocol: str, taken: set[tuple[str, int]]) -> int:
    """Return the lowest free port that no host uses. If hosts use them all, return the lowest free one, so
    that one node's report cannot stop the cluster from publishing ports.
    """
    on_hosts = bytearray(DYNAMIC_PORT_END + 1)
    for used in {used for node in state.nodes for used in node.host_usage.ports}:
        first = max(used.first, DYNAMIC_PORT_START)
        end = min(used.last, DYNAMIC_PORT_END) + 1
        if used.protocol == protocol and first < end:
            on_hosts[first:end] = b"\1" * (end - first)
    fallback = 0
    for number in range(DYNAMIC_PORT_START, DYNAMIC_PORT_END + 1):
        if (protocol, number) not in taken:
            if not on_hosts[number]:
                return number
            fallback = fallback or number
    if fallback:
        return fallback
    raise FailedPrecondition(
        f"all {protocol} ports from {DYNAMIC_PORT_START} to {DYNAMIC_PORT_END} are already published: "
        "specify a port, or remove services"
    )
