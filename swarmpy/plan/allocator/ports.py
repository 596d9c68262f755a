"""Published ports: one port space per protocol for the routing mesh, and the ports that it chooses itself.

What belongs here: which port a service gets, and why it cannot have one. What does not: form
(plan/admission/validate.py).
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import asdict, replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.network_tables import encrypted_port
from swarmpy.model.objects import AllocatedPort, Service
from swarmpy.model.specs import Port
from swarmpy.plan.agent.network.probes import PORT as PROBE_PORT
from swarmpy.state.snapshot import ClusterState

DYNAMIC_PORT_START, DYNAMIC_PORT_END = 30000, 32767
"""The ports that are given where none is asked for, as in Swarm."""


def resolve(
    state: ClusterState, service_id: str, requested: tuple[Port, ...], previous: tuple[AllocatedPort, ...]
) -> tuple[AllocatedPort, ...]:
    """The service's ports with those left open chosen: what it had `before` is kept. Host-mode ports that are
    left open stay 0: the node's Engine chooses. Raises InvalidArgument where a port is another's,
    FailedPrecondition where none is left."""
    if not requested:  # as most: a thousand services that are made at once need not look at each other
        return ()
    taken = {
        (port.protocol, port.published_port): (port.publish_mode, other)
        for other in state.services.rows.values() if other.id != service_id
        for port in other.ports if port.published_port
    }  # fmt: skip
    normalized = [replace(port, protocol=port.protocol or "tcp", publish_mode=port.publish_mode or "ingress")
             for port in requested]  # fmt: skip
    for port in normalized:
        if port.published_port:
            _check_conflict(port, taken)
    cluster_ports = reserved_ports(state)
    for port in normalized:
        if port.publish_mode != "host":
            _check_not_reserved(port, cluster_ports)
    assigned = {(port.protocol, port.published_port) for port in normalized if port.published_port}
    # All that is kept first: a new port must not take the number of one that was there before.
    retained = [
        _assign_port(port, assigned, lambda port: _previous_port(port, previous, assigned))
        for port in normalized
    ]
    chosen = (_assign_port(port, assigned, lambda port: _next_free_port(port.protocol, assigned | taken.keys() | cluster_ports.keys()))
              for port in retained)  # fmt: skip
    return tuple(AllocatedPort(**asdict(port)) for port in chosen)


def ingress_ports(state: ClusterState) -> dict[tuple[str, int], Service]:
    """The services that have a port published on every node, by protocol and port."""
    return {
        (port.protocol, port.published_port): service
        for service in state.services
        for port in service.ports if port.publish_mode != "host" and port.published_port
    }  # fmt: skip


def reserved_ports(state: ClusterState) -> dict[tuple[str, int], str]:
    """What the nodes themselves listen on, by protocol and port, and what for. The mesh takes a port on every
    node before any program there sees it: one of these would cut the nodes off, from the news that it was
    withdrawn as well. (A node spares what it listens on itself, see plan/agent/network/reconcile: the port would be no
    service's there.)"""
    ports = {("udp", PROBE_PORT): "the nodes' questions to each other"}
    if state.cluster is not None:
        ports["udp", state.cluster.data_path_port] = "the overlay networks"
        ports["udp", encrypted_port(state.cluster.data_path_port)] = "the encrypted networks"
    for node in state.nodes:
        number = node.manager_address.rpartition(":")[2]
        if number.isdigit():
            ports["tcp", int(number)] = "the managers"
        if node.listen_port and node.view.role == "manager":
            ports["tcp", node.listen_port] = "the managers"
    return ports


def shadowed_ports(state: ClusterState) -> tuple[tuple[Service, Port, str], ...]:
    """Published ports that the mesh leaves to the nodes, each with its user: admission refuses them, but a
    service may have been there before the user was."""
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
            f"port '{port.published_port}/{port.protocol}' cannot be published through the routing mesh: "
            f"{owner} of this cluster use it on the nodes; choose another port, or publish with mode=host"
        )


def _assign_port(port: Port, assigned: set[tuple[str, int]], choose: Callable[[Port], int]) -> Port:
    """The port with the number chosen for it, 0 for none yet, which then counts among its service's `own`."""
    if port.published_port or port.publish_mode == "host":
        return port
    number = choose(port)
    if number:
        assigned.add((port.protocol, number))
    return replace(port, published_port=number)


def _check_conflict(port: Port, taken: dict[tuple[str, int], tuple[str, Service]]) -> None:
    mode, other = taken.get((port.protocol, port.published_port), ("", None))
    if other is None or (mode == "host" and port.publish_mode == "host"):
        return  # host-mode ports are the nodes' business: different nodes may publish the same one
    kind = "a host-published port" if mode == "host" else "an ingress port"
    raise InvalidArgument(
        f"port '{port.published_port}' is already in use by service '{other.name}' ({other.id}) as {kind}"
    )


def _previous_port(port: Port, previous: tuple[AllocatedPort, ...], assigned: set[tuple[str, int]]) -> int:
    for old in previous:
        same = (old.protocol, old.target_port, old.publish_mode) == (
            port.protocol, port.target_port, port.publish_mode,
        )  # fmt: skip
        if same and (old.protocol, old.published_port) not in assigned:
            return old.published_port
    return 0


def _next_free_port(protocol: str, taken: set[tuple[str, int]]) -> int:
    for number in range(DYNAMIC_PORT_START, DYNAMIC_PORT_END + 1):
        if (protocol, number) not in taken:
            return number
    raise FailedPrecondition(
        f"all {protocol} ports from {DYNAMIC_PORT_START} to {DYNAMIC_PORT_END} are published already: name a port, or remove services"
    )
