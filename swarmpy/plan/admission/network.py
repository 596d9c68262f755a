"""Admission of network creation and removal.

A network's subnets and VXLAN ID are allocated when it is created; if that fails, the command is rejected.
Networks with local scope are managed by the Engine.
"""

from collections.abc import Iterable
from functools import partial
from ipaddress import ip_address

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.commands import CreateNetwork, RemoveNetwork, Result
from swarmpy.model.errors import (
    AlreadyExists,
    FailedPrecondition,
    InvalidArgument,
    NotFound,
    PermissionDenied,
    Unimplemented,
)
from swarmpy.model.kinds import SERVICE
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.network import addressing
from swarmpy.model.network.tables import ESP_OVERHEAD
from swarmpy.model.objects import Cluster, Network, Node, Subnet, Task
from swarmpy.model.specs import (
    MTU_OPTION,
    VNI_OPTION,
    IPAMConfig,
    NetworkSpec,
    compact_json,
    network_view,
    parse_spec,
)
from swarmpy.model.specs.network import REMOVED_KEY
from swarmpy.plan.admission.validate import is_dns_label
from swarmpy.plan.allocator import pools
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.plan.network import host_conflicts, tables
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

INGRESS_NAME = "ingress"
PREDEFINED_NAMES = frozenset({"bridge", "host", "none", "default", "docker_gwbridge"})
MIN_MTU = 576
MIN_IPV6_MTU = 1280
"""Minimum link MTU for IPv6, in bytes."""
KNOWN_OPTIONS = frozenset({"encrypted", MTU_OPTION, VNI_OPTION})


def create(now: int, state: ClusterState, command: CreateNetwork) -> Admitted:
    """Admit POST /networks/create at cluster time `now` (ns). Raises ClusterError."""
    spec = network_view(command.spec)
    _check_name(spec.name)
    if state.network_named(spec.name) is not None or command.id in state.networks:
        raise AlreadyExists(f"network with name {spec.name} already exists")
    if spec.removed:
        raise InvalidArgument(f"{REMOVED_KEY} is reserved for swarmpy: omit it")
    if spec.node_local:
        _check_node_local(spec)
        network = Network(id=command.id, name=spec.name, spec=command.spec, created_at=now)
        return [Put(network, "network create")], Result(id=network.id)
    _check_overlay(state, spec)
    network = Network(
        id=command.id,
        name=spec.name,
        spec=command.spec,
        created_at=now,
        subnets=_allocate_subnets(state, spec, command.id),
        vni=_allocate_vni(state, spec),
    )
    unknown = sorted(set(spec.options) - KNOWN_OPTIONS)
    warnings = [f"unknown overlay driver option {name} is ignored" for name in unknown]
    warnings += host_conflicts.messages(
        host_conflicts.subnet_conflicts(host_conflicts.hosts_of(state), network)
    )
    return [Put(network, "network create")], Result(id=network.id, warnings=tuple(warnings))


def remove(_now: int, state: ClusterState, command: RemoveNetwork) -> Admitted:
    """Admit DELETE /networks/{id}. Raises ClusterError if the network is in use. If only stopping tasks use
    it, it is hidden from users immediately and garbage-collected once they have terminated.
    """
    network = state.networks.get(command.network)
    if network is None or network.view.removed:
        raise NotFound(f"network {command.network} not found")
    if network.view.ingress:
        if state.has_dashboard:
            raise FailedPrecondition(
                "the dashboard needs the ingress network: first run 'swarmpy swarm update --dashboard none'"
            )
        for service in state.services:
            if service.view.routes or any(port.publish_mode != "host" for port in service.ports):
                raise FailedPrecondition(
                    f"ingress network {network.id} cannot be removed because service {service.id} "
                    "depends on it"
                )
    for service in state.services:
        if ("network", network.id) in SERVICE.references(service):
            raise FailedPrecondition(f"network {network.id} is in use by service {service.id}")
    tasks = (task for _, task in sorted((state.task_map_in(network.id) or {}).items()))
    stopping = [task for task in tasks if task.status.state not in TERMINAL]
    for task in stopping:
        node_down = task.node_id and not is_reachable(state.nodes.get(task.node_id))
        if task.desired <= TaskState.RUNNING or node_down or network.view.ingress:
            raise FailedPrecondition(
                f"network {network.id} is in use by task {task.id}{_describe_location(state, task)}"
            )
    for _, standalone in sorted((state.standalones_in(network.id) or {}).items()):
        node = state.nodes.get(standalone.node_id)
        location = f" on node {node.hostname}" if node is not None else ""
        raise FailedPrecondition(
            f"network {network.id} is in use by container "
            f"{standalone.name or standalone.container_id or standalone.id}"
            f"{location}: remove or disconnect it first"
        )
    if stopping:
        hidden = replace(network, spec=compact_json({**parse_spec(network.spec), REMOVED_KEY: True}))
        return [Put(hidden, "network remove")], Result(id=network.id)
    return [Delete("network", network.id, "network remove")], Result(id=network.id)


def _describe_location(state: ClusterState, task: Task) -> str:
    """Return an error suffix that names the task's node, with a hint if that node is down."""
    node = state.nodes.get(task.node_id)
    if node is None:
        return ""
    if is_reachable(node):
        return f" on node {node.hostname}"
    return (
        f" on node {node.hostname}, which is down: the task may still be running. If the node will not "
        f"return, run 'swarmpy node rm --force {node.hostname}' to release the network"
    )


def is_only_used_by_stopping_tasks(state: ClusterState, network: Network) -> bool:
    """Return whether nothing blocks `remove` except, possibly, tasks that are still stopping."""
    tasks = (state.task_map_in(network.id) or {}).values()
    services = (service.view.task_template.networks for service in state.services)
    return (
        not network.view.ingress
        and not state.standalones_in(network.id)
        and not any(item.target == network.id for networks in services for item in networks)
        and all(task.desired > TaskState.RUNNING or task.status.state in TERMINAL for task in tasks)
    )


def without_removed(state: ClusterState) -> ClusterState:
    """Return the cluster state without the networks that are removed but not yet deleted."""
    return state.with_changes(
        Delete("network", network.id) for network in state.networks if network.view.removed
    )


def initial_ingress(cluster: Cluster, now: int, *nodes: Node) -> Network:
    """Build the dual-stack ingress network of a new cluster, avoiding what the `nodes` use. Raises
    FailedPrecondition or InvalidArgument if the address pools have no free subnet.
    """
    state = ClusterState(cluster=cluster).with_changes(Put(node) for node in nodes)
    raw_spec = {
        "Name": INGRESS_NAME,
        "Driver": "overlay",
        "Ingress": True,
        "Scope": "swarm",
        "EnableIPv6": True,
    }
    command = CreateNetwork(id=ids.derive_id(cluster.id, INGRESS_NAME), spec=compact_json(raw_spec))
    spec = network_view(command.spec)
    return Network(
        id=command.id,
        name=INGRESS_NAME,
        spec=command.spec,
        created_at=now,
        subnets=_allocate_subnets(state, spec, command.id),
        vni=_allocate_vni(state, spec),
    )


# ---------------------------------------------------------------- spec validation


def _check_name(name: str) -> None:
    if not name:
        raise InvalidArgument("meta: name must be provided")
    if name in PREDEFINED_NAMES:
        raise PermissionDenied(f"operation is not permitted on predefined {name} network")
    if len(name) > 63 or not is_dns_label(name):
        raise InvalidArgument("name must be valid as a DNS name component")


def _check_overlay(state: ClusterState, spec: NetworkSpec) -> None:
    _check_scope(spec.scope)
    if spec.config_only or (spec.config_from is not None and spec.config_from.network):
        raise Unimplemented(
            "config-only networks are only supported with node-local drivers: set the options on the "
            "overlay network"
        )
    if not spec.enable_ipv4:
        raise Unimplemented("overlay networks without IPv4 are not supported by this version of swarmpy")
    if spec.ipam.driver not in {"", "default"}:
        raise Unimplemented(
            f"IPAM driver {spec.ipam.driver!r} is not supported: swarmpy uses its built-in allocator"
        )
    if spec.ipam.options:
        raise Unimplemented("IPAM options are not supported: swarmpy uses its built-in allocator")
    if spec.ingress and spec.attachable:
        raise InvalidArgument("the ingress network cannot be attachable: it is reserved for the routing mesh")
    if spec.ingress and spec.internal:
        raise InvalidArgument("the ingress network cannot be internal: it carries external traffic")
    versions = [":" in config.subnet for config in spec.ipam.config]
    if spec.ingress and len(versions) > len(set(versions)):
        raise InvalidArgument(
            "the ingress network can have only one subnet per IP version: choose one with enough "
            "addresses for every node and every task that publishes ports"
        )
    existing = state.ingress_network()
    if spec.ingress and existing is not None:
        raise AlreadyExists(f"ingress network ({existing.id}) is already present: remove it first")
    _check_mtu(spec)
    _check_encryption(state, spec)


def _check_node_local(spec: NetworkSpec) -> None:
    """Validate a network with a node-local driver. Each node's Engine validates its addresses and options."""
    if spec.ingress or spec.config_only:
        raise InvalidArgument(
            f"a swarm-scoped {spec.driver} network cannot be the ingress network or config-only: omit "
            "--ingress and --config-only"
        )
    if spec.driver in {"host", "null"}:
        raise PermissionDenied(f'only one instance of "{spec.driver}" network is allowed')
    if spec.config_from is not None and spec.config_from.network and (spec.ipam.config or spec.options):
        raise InvalidArgument(
            "a network with --config-from takes its subnets and options from that network: set them there"
        )


def _check_scope(scope: str) -> None:
    if scope == "local":
        raise InvalidArgument(
            "cannot downgrade network scope for overlay networks: omit --scope, or use --driver bridge "
            "for a node-local network"
        )
    if scope not in {"", "swarm"}:
        raise InvalidArgument(f"invalid network scope {scope!r}: overlay networks must have swarm scope")


def _check_mtu(spec: NetworkSpec) -> None:
    mtu = spec.options.get(MTU_OPTION)
    if mtu is not None and not MIN_MTU <= spec.underlay_mtu <= 65535:
        raise InvalidArgument(
            f"invalid MTU {mtu!r}: {MTU_OPTION} must be a number of bytes from {MIN_MTU} to 65535"
        )
    if mtu is not None and spec.enable_ipv6:
        min_mtu = MIN_IPV6_MTU + tables.VXLAN_OVERHEAD[6]
        min_mtu += ESP_OVERHEAD + tables.ESP_ALIGNMENT if spec.encrypted else 0
        if spec.underlay_mtu < min_mtu:
            raise InvalidArgument(
                f"invalid MTU {mtu!r}: IPv6 needs {MIN_IPV6_MTU} bytes on the overlay, which requires "
                f"{min_mtu} on the underlay"
            )


def _check_encryption(state: ClusterState, spec: NetworkSpec) -> None:
    if not spec.encrypted:
        return
    unsupported = [node.hostname for node in state.nodes if "encryption" not in node.description.features]
    if unsupported:
        raise FailedPrecondition(
            f"the network cannot be encrypted: the kernel of {_format_names(unsupported)} has no IPsec "
            "support (ESP with AES-GCM); load the esp4 and xfrm_user modules, or omit --opt encrypted"
        )


def _format_names(names: list[str]) -> str:
    shown = ", ".join(sorted(names)[:3])
    return shown if len(names) <= 3 else f"{shown} and {len(names) - 3} more nodes"


# ---------------------------------------------------------------- subnets and VXLAN IDs


def _allocate_vni(state: ClusterState, spec: NetworkSpec) -> int:
    taken = {network.vni for network in state.networks}
    requested = spec.options.get(VNI_OPTION)
    if requested is None:
        free = pools.next_vni(taken)
        if free is None:
            raise FailedPrecondition("all VXLAN IDs are in use: remove unused networks")
        return free
    if not (requested.isascii() and requested.isdigit() and 1 <= int(requested) <= pools.MAX_VNI):
        raise InvalidArgument(
            f"invalid VXLAN ID {requested!r}: must be a single number from 1 to {pools.MAX_VNI}"
        )
    if int(requested) in taken:
        raise InvalidArgument(f"VXLAN ID {requested} is in use by another network")
    return int(requested)


def _hostnames_by_address(state: ClusterState) -> dict[str, str]:
    """Map node addresses to hostnames."""
    return {
        canonical: node.hostname
        for node in state.nodes
        for address in (node.status.address, node.data_address)
        if (canonical := pools.canonical(address))
    }


def _allocate_subnets(state: ClusterState, spec: NetworkSpec, network_id: str) -> tuple[Subnet, ...]:
    """Allocate a new network's subnets."""
    networks = [subnet.subnet for network in state.networks for subnet in network.subnets]
    if state.cluster and state.cluster.wireguard:
        networks.append(state.cluster.wireguard.subnet)
    hostnames = _hostnames_by_address(state)
    taken = [*networks, *hostnames]
    subnets: list[Subnet] = []
    for config in spec.ipam.config:
        _check_subnet_given(config)
        subnet = (
            _parse_ipam_config(config)
            if config.subnet
            else _allocate_from_pools(state, spec, [*taken, *(s.subnet for s in subnets)])
        )
        if spec.ingress and pools.ip_version(subnet.subnet) == 4 and not pools.fits_ingress(subnet):
            raise InvalidArgument(
                f"invalid ip-range {subnet.ip_range}: the range of the ingress network must be within "
                f"the first {pools.MAX_ADDRESSES} addresses of {subnet.subnet}"
            )
        for other in (*networks, *(subnet.subnet for subnet in subnets)):
            if addressing.overlaps(subnet.subnet, other):
                raise InvalidArgument(
                    f"subnet {subnet.subnet} overlaps {other}, which is in use: choose another subnet"
                )
        node_address = next(
            (hostname for hostname in sorted(hostnames) if addressing.in_subnet(hostname, subnet.subnet)), ""
        )
        if node_address:
            raise InvalidArgument(
                f"subnet {subnet.subnet} contains {node_address}, the address of node "
                f"{hostnames[node_address]}: tasks on the network and that node could not reach each "
                "other; choose another subnet"
            )
        subnets.append(subnet)
    versions = {addressing.parse(subnet.subnet).version for subnet in subnets}
    if 6 in versions and not spec.enable_ipv6:
        raise InvalidArgument("an IPv6 subnet needs IPv6 to be enabled: add --ipv6")
    if 4 not in versions:
        subnets.insert(0, _allocate_from_pools(state, spec, taken))
    if spec.enable_ipv6 and 6 not in versions:
        local = _allocate_ula_subnet(state, spec, network_id, taken)
        subnets.append(Subnet(subnet=local, gateway=pools.first_address(local)))
    # IPv4 first: every task's addresses follow this order.
    return tuple(sorted(subnets, key=lambda item: addressing.parse(item.subnet).version))


def _allocate_ula_subnet(
    state: ClusterState, spec: NetworkSpec, network_id: str, taken: Iterable[str]
) -> str:
    """Pick an IPv6 subnet.

    The ingress network's subnet derives from the cluster ID, so it survives re-creation.
    """
    if spec.ingress and state.cluster is not None:
        subnet = pools.cluster_ula_subnet(state.cluster.id)
        if not any(addressing.overlaps(subnet, other) for other in taken):
            return subnet
    return pools.ula_subnet(network_id)


def _allocate_from_pools(state: ClusterState, spec: NetworkSpec, taken: Iterable[str]) -> Subnet:
    """Choose an IPv4 subnet. The ingress network's is larger, unless the cluster has its own mask length."""
    cluster = state.cluster or Cluster(id="")
    ranges, size = cluster.address_pools, cluster.subnet_size
    routed = {route.subnet for node in state.nodes for route in node.host_usage.routes}
    if ranges[0] == pools.DEFAULT_POOL and not cluster.explicit_pools:
        on_lans = (address for node in state.nodes for address in node.host_usage.lan_addresses)
        routed |= pools.surrounding_networks([*_hostnames_by_address(state), *on_lans])
        if size == pools.DEFAULT_SIZE:
            routed.add(pools.SWARM_INGRESS)
    find = partial(pools.next_subnet, ranges, size)
    if spec.ingress and size == pools.DEFAULT_SIZE:
        find = partial(pools.ingress_subnet, ranges)
    subnet = pools.unrouted_subnet(find, list(taken), routed)
    if subnet is None:
        raise FailedPrecondition(
            f"no free /{size} subnet in the cluster's address pools ({', '.join(ranges)}): remove "
            "unused networks, or specify --subnet"
        )
    return Subnet(subnet=subnet, gateway=pools.first_address(subnet))


def _parse_ipam_config(config: IPAMConfig) -> Subnet:
    try:
        net = addressing.parse(config.subnet)
    except ValueError:
        raise InvalidArgument(
            f"invalid subnet {config.subnet}: {addressing.subnet_hint(config.subnet)}"
        ) from None
    if net.prefixlen > net.max_prefixlen - 2:
        raise InvalidArgument(f"invalid subnet {config.subnet}: too small for a gateway and a task")
    reserved_range = pools.reserved_overlap(config.subnet)
    if reserved_range:
        raise InvalidArgument(
            f"invalid subnet {config.subnet}: {reserved_range} cannot be assigned to tasks; choose "
            "another subnet, such as 10.20.0.0/24"
        )
    if config.ip_range:
        _check_ip_range(config)
    gateway = config.gateway or pools.first_address(config.subnet)
    for option, address in (("gateway", gateway), *config.auxiliary_addresses.items()):
        _check_in_subnet(option, address, config.subnet)
    if _normalize_address(gateway) in map(_normalize_address, config.auxiliary_addresses.values()):
        raise InvalidArgument(
            f"aux-address {gateway} conflicts with the gateway: specify a different --gateway"
        )
    broadcast = str(net.broadcast_address) if net.version == 4 else ""
    if _normalize_address(gateway) in {str(net.network_address), broadcast}:
        position = "the first or last" if broadcast else "the first"
        raise InvalidArgument(f"invalid gateway {gateway}: it is {position} address of {config.subnet}")
    return Subnet(
        subnet=config.subnet,
        gateway=_normalize_address(gateway),
        ip_range=config.ip_range,
        reserved=tuple(
            sorted(_normalize_address(address) for address in config.auxiliary_addresses.values())
        ),
    )


def _normalize_address(address: str) -> str:
    """Return the address in canonical form without a prefix length, as the kernel reports it."""
    return str(ip_address(addressing.strip_prefix(address)))


def _check_subnet_given(config: IPAMConfig) -> None:
    """Reject a gateway, IP range or auxiliary address that is given without a subnet."""
    aux = ", ".join(config.auxiliary_addresses.values())
    for option, value in (("gateway", config.gateway), ("ip-range", config.ip_range), ("aux-address", aux)):
        if value and not config.subnet:
            raise InvalidArgument(f"{option} {value} requires a subnet: specify it with --subnet")


def _check_ip_range(config: IPAMConfig) -> None:
    try:
        ip_range = addressing.parse(config.ip_range)
    except ValueError:
        raise InvalidArgument(
            f"invalid ip-range {config.ip_range}: use CIDR notation with no host bits, such as 10.1.0.0/25"
        ) from None
    subnet = addressing.parse(config.subnet)
    if ip_range.version != subnet.version or not _is_subnet_of(ip_range, subnet):
        raise InvalidArgument(
            f"no matching subnet for range {config.ip_range}: it must be within {config.subnet}"
        )


def _is_subnet_of(ip_range: addressing.AnyNetwork, subnet: addressing.AnyNetwork) -> bool:
    return ip_range.network_address in subnet and ip_range.broadcast_address in subnet


def _check_in_subnet(option: str, address: str, subnet: str) -> None:
    try:
        ip_address(addressing.strip_prefix(address))
    except ValueError:
        raise InvalidArgument(f"invalid address {address!r} for {option}: must be an IP address") from None
    if not addressing.in_subnet(addressing.strip_prefix(address), subnet):
        raise InvalidArgument(f"no matching subnet for {option} {address}: it must be within {subnet}")


COMMANDS = (
    Declaration(CreateNetwork, create, Permission.NEW_NETWORK),
    Declaration(RemoveNetwork, remove, Permission.OWN_NETWORK),
)
