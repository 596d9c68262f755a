"""Network tables: the endpoints, backends and keys sent to nodes, derived from the cluster state.

Also determines which tasks receive traffic and which nodes need which table.
"""

from collections.abc import Collection, Iterable
from operator import attrgetter

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model.ids import derive_hostname
from swarmpy.model.labels import ISOLATED_LABEL, NAMESPACE_LABEL
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.network import addressing
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.network.tables import (
    ESP_OVERHEAD,
    CanaryShare,
    Endpoint,
    IngressNode,
    NetworkTable,
    PublishedPort,
    ServiceEntry,
    attachment_mac,
    derive_mac,
)
from swarmpy.model.network.tunnels import DEFAULT_MTU as DEFAULT_TUNNEL_MTU
from swarmpy.model.objects import ADOPTED_LABEL, Attachment, Network, Node, Service, Task
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator.ports import has_routes
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup import local_ports
from swarmpy.plan.network import shared_addresses, target_ports
from swarmpy.plan.network.gaps import interim_backends
from swarmpy.plan.network.isolation import is_ingress_isolated
from swarmpy.plan.nodes.status import is_unavailable
from swarmpy.plan.orchestrator.health import with_traffic
from swarmpy.plan.template import NodeContext, TemplateContext, expand_hostname
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
lazy from swarmpy.plan.http_routes.tables import with_routes

DEFAULT_MTU = 1500
VXLAN_OVERHEAD = {4: 50, 6: 70}
"""Bytes that VXLAN adds to a frame, by the IP version of the underlay."""
ESP_ALIGNMENT = 4
"""ESP pads to a multiple of this many bytes, so the underlay MTU is rounded down."""
MIN_MTU = 68
MIN_IPV6_MTU = 1280
"""Minimum MTU for IPv6. Below it the ingress network, which has IPv6 by default, falls back to IPv4. Other
IPv6 networks are clamped to it, because nodes could not create their links otherwise; oversized packets are
fragmented.

A node that reports a smaller link MTU is ignored, because it would break the networks for all nodes. Such
links need the network's MTU option.
"""
SHORT_ID_LENGTH = 12
"""Length of the container ID prefix that is used as the default hostname."""


def build_table(state: ClusterState, network: Network) -> NetworkTable:
    """Build the table for one network."""
    spec = network.view
    tasks = [task for _, task in sorted((state.task_map_in(network.id) or {}).items()) if has_container(task)]
    nodes = member_nodes(state, network, tasks)
    mtu = mtu_of(state, network, nodes)
    endpoints = (*task_endpoints(state, network, tasks, mtu), *_standalone_endpoints(state, network))
    services = {task.service_id for task in tasks}.union(state.services_in(network.id) or ())
    ingress = _ingress_nodes(network, nodes, ipv6=mtu >= MIN_IPV6_MTU) if spec.ingress else ()
    ring = state.cluster.network_keys if state.cluster and spec.encrypted else KeyRing()
    table = NetworkTable(
        id=network.id,
        name=network.name,
        vni=network.vni,
        mtu=mtu,
        subnets=tuple(subnet.subnet for subnet in network.subnets),
        gateways=tuple(
            f"{subnet.gateway}/{addressing.parse(subnet.subnet).prefixlen}" for subnet in network.subnets
        ),
        port=state.cluster.data_path_port if state.cluster else 4789,
        internal=spec.internal,
        ingress=spec.ingress,
        encrypted=spec.encrypted,
        attachable=spec.attachable,
        peers=tuple(sorted({node.vtep for node in nodes if node.vtep})),
        endpoints=tuple(sorted(endpoints, key=attrgetter("id"))),
        services=service_entries(state, network, services),
        ports=_published_ports(state) if spec.ingress else (),
        nodes=ingress,
        keys=ring.keys,
        sending=ring.primary_key_number,
        isolated=spec.ingress and is_ingress_isolated(state),
        avoided=_avoided_tasks(nodes, tasks),
        unavailable=tuple(node.id for node in nodes if spec.ingress and is_unavailable(node)),
    )
    if spec.ingress and has_routes(state):
        return with_routes(state, table)
    return table


def affected_networks(old: ClusterState, new: ClusterState) -> set[str]:
    """Return the IDs of the networks whose tables may be affected by service or node changes.

    A table's other inputs are not checked here: the network's spec, tasks, standalone containers and keys.
    """
    if old.cluster and new.cluster and old.cluster.wireguard != new.cluster.wireguard:
        return {network.id for network in new.networks}
    if gate_is_open(old) != gate_is_open(new):
        return {network.id for network in new.networks}
    network_ids: set[str] = set()
    ingress_affected = old.nodes is not new.nodes  # every node is on the ingress network
    ingress_affected |= bool(old.cluster and new.cluster and old.cluster.spec != new.cluster.spec)
    ingress_affected |= have_settings_changed(old, new)
    for key in changed_ids(old.services, new.services):
        before = old.services.get(key)
        after = new.services.get(key)
        for service in (before, after):
            if service is not None and before is not after:
                network_ids.update(vip.network_id for vip in service.vips)
                ingress_affected = ingress_affected or uses_ingress(service)
        # An older task may still be on a network that its service no longer uses.
        network_ids.update(
            network.network_id for task in (new.task_map_of(key) or {}).values() for network in task.networks
        )
    for key in changed_ids(old.nodes, new.nodes):
        network_ids |= workload_networks(new, key)
    ingress = new.ingress_network() if ingress_affected else None
    return network_ids | {ingress.id} if ingress is not None else network_ids


def have_settings_changed(old: ClusterState, new: ClusterState) -> bool:
    """Return whether choices, grants or clones differ. Routes and published ports depend on them."""
    return old.choices is not new.choices or old.grants is not new.grants or old.clones is not new.clones


def have_networks_changed(old: ClusterState, new: ClusterState) -> bool:
    """Return whether a network differs in more than its allocation cursors, which every new task moves."""
    return any(
        _definition(old.networks.get(key)) != _definition(new.networks.get(key))
        for key in changed_ids(old.networks, new.networks)
    )


def _definition(network: Network | None) -> object:
    if network is None:
        return None
    return network.name, network.spec, network.vni, [(one.subnet, one.gateway) for one in network.subnets]


def node_networks(state: ClusterState, node_id: str) -> frozenset[str]:
    """Return the IDs of the networks that the node participates in."""
    return workload_networks(state, node_id) | cluster_wide_networks(state)


def workload_networks(state: ClusterState, node_id: str) -> frozenset[str]:
    """Return the IDs of the overlay networks used by the node's tasks and standalone containers."""
    network_ids = {
        network.network_id
        for task in (state.task_map_on(node_id) or {}).values()
        if task.networks and has_container(task)
        for network in task.networks
    }
    for standalone in (state.standalones_on(node_id) or {}).values():
        network_ids.update(network.network_id for network in standalone.networks)
    return frozenset(
        key for key in network_ids if (network := state.networks.get(key)) and not network.view.node_local
    )


def cluster_wide_networks(state: ClusterState) -> frozenset[str]:
    """Return the IDs of the networks on all nodes: the ingress network, once a port or route uses it."""
    ingress = state.ingress_network()
    if ingress is not None and (state.has_dashboard or any(map(uses_ingress, state.services.rows.values()))):
        return frozenset({ingress.id})
    return frozenset()


def has_container(task: Task) -> bool:
    """Return whether the task has, or is about to have, a container on its node."""
    state = task.status.state
    return bool(task.node_id) and state >= TaskState.ASSIGNED and state not in TERMINAL


def member_nodes(state: ClusterState, network: Network, tasks: Iterable[Task]) -> list[Node]:
    """Return the nodes on the network, sorted by ID. `tasks` are its tasks that have containers."""
    if network.view.ingress:
        return list(state.nodes)
    ids = {task.node_id for task in tasks}
    ids.update(standalone.node_id for standalone in (state.standalones_in(network.id) or {}).values())
    return [node for node in (state.nodes.get(item) for item in sorted(ids)) if node is not None]


def _tunnel_mtu(state: ClusterState, nodes: list[Node]) -> int:
    """Return the MTU of the tunnel between `nodes`, or 0 on the plain underlay."""
    settings = state.cluster.wireguard if state.cluster else None
    if settings is None or not settings.active:
        return 0
    measured = (node.tunnel.mtu for node in nodes if node.tunnel and node.tunnel.mtu)
    return settings.mtu or min(measured, default=DEFAULT_TUNNEL_MTU)


def mtu_of(state: ClusterState, network: Network, nodes: list[Node]) -> int:
    """Return the network-wide MTU, based on the smallest link MTU of its nodes. See MIN_IPV6_MTU."""
    spec = network.view
    reported = (node.description.mtu for node in nodes if node.description.mtu >= MIN_IPV6_MTU)
    underlay = spec.underlay_mtu or _tunnel_mtu(state, nodes) or min(reported, default=DEFAULT_MTU)
    version = 6 if any(":" in node.vtep for node in nodes) else 4
    if spec.encrypted:
        underlay -= ESP_OVERHEAD + underlay % ESP_ALIGNMENT
    ipv6 = not spec.ingress and any(":" in subnet.subnet for subnet in network.subnets)
    return max(MIN_IPV6_MTU if ipv6 else MIN_MTU, underlay - VXLAN_OVERHEAD[version])


# ---------------------------------------------------------------- endpoints


def task_endpoints(
    state: ClusterState, network: Network, tasks: list[Task], mtu: int
) -> tuple[Endpoint, ...]:
    """Return the endpoints of `tasks`, which must include every task that their services have on the
    network.
    """
    ipv6 = not network.view.ingress or mtu >= MIN_IPV6_MTU
    serving, canaries = _split_tasks(state, tasks)
    outranked: set[str] = set()
    if not network.view.ingress:
        serving |= interim_backends(state, tasks)
        outranked = shared_addresses.outranked(state, network, tasks)
    target_overrides: dict[tuple[str, str], tuple[tuple[str, int, int], ...]] = {}
    endpoints: list[Endpoint] = []
    for task in tasks:
        node = state.nodes.get(task.node_id)
        attachment = next(item for item in task.networks if item.network_id == network.id)
        if node is None:
            continue
        if task.id in outranked:
            attachment = Attachment(network_id=network.id, aliases=attachment.aliases)
        group_key = (task.service_id, task.endpoint)
        if network.view.ingress and group_key not in target_overrides:
            service = state.services.get(task.service_id)
            target_overrides[group_key] = (
                target_ports.target_overrides(task.endpoint, service.ports) if service else ()
            )
        ready = task.id in serving or task.id in canaries
        # Do not publish a canary's configured hostname. All tasks may have that name, so clients would reach
        # the canary by it.
        unnamed = task.is_canary and task.id not in serving and task.view.container.hostname
        hostname = "" if unnamed or task.one_off else _task_hostname(state, task, node)
        if network.view.ingress and "." in hostname:  # every stack could resolve it
            hostname = ""
        endpoints.append(
            Endpoint(
                id=task.id,
                name=task.name,
                service_id=task.service_id,
                node_id=task.node_id,
                hostname=hostname,
                slot=str(task.slot or task.node_id),
                vtep=node.vtep,
                mac=attachment_mac(task.id, network.id, attachment.driver_opts),
                addresses=_reachable_addresses(network, node, attachment.addresses, ipv6=ipv6),
                aliases=attachment.aliases,
                serving=task.id in serving,
                fenced=task.is_fenced,
                targets=target_overrides.get(group_key, ()) if ready else (),
                canary=task.id in canaries,
                node_down=task.id in serving and task.is_resumable,
                internal=ISOLATED_LABEL in task.view.container.labels,
                has_private_hostname=_has_private_hostname(state, task, hostname),
            )
        )
    return tuple(endpoints)


def _has_private_hostname(state: ClusterState, task: Task, hostname: str) -> bool:
    """Return whether the hostname was stored with the task's data, which means that admission has not checked
    it.
    """
    if not hostname or hostname != task.status.hostname:
        return False
    return hostname != derive_hostname(task.service_name, task.slot_key) and gate_is_open(state)


def _avoided_tasks(nodes: list[Node], tasks: list[Task]) -> tuple[str, ...]:
    avoided = {one.id: one.description.path_verdict.avoided for one in nodes if one.description.path_verdict}
    return tuple(task.id for task in tasks if task.service_id in avoided.get(task.node_id, ()))


def _task_hostname(state: ClusterState, task: Task, node: Node) -> str:
    """Return the hostname of the task's container.

    A hostname that the spec does not set is published only once the task is running, in the same update that
    adds it to load balancing.
    """
    hostname = task.view.container.hostname
    if not hostname:
        return task.default_hostname if task.status.state == TaskState.RUNNING else ""
    if "{{" not in hostname:
        return hostname
    service = state.services.get(task.service_id)
    description = node.description
    context = TemplateContext(
        task.service_id,
        task.service_name,
        task.id,
        task.name,
        str(task.slot or task.node_id),
        NodeContext(node.id, description.hostname, description.os or "linux", description.architecture),
        service.view.labels if service else {},
    )
    try:
        return expand_hostname(hostname, context)
    except TemplateError:
        return ""  # the task will fail without creating a container


def _reachable_addresses(
    network: Network, node: Node, addresses: Iterable[str], *, ipv6: bool
) -> tuple[str, ...]:
    """Return the task's usable addresses. Addresses are allocated before scheduling, so an ingress IPv6
    address is dropped if the node has no IPv6.
    """
    ipv6 = ipv6 and (not network.view.ingress or any(":" in item for item in node.ingress))
    return tuple(addressing.strip_prefix(address) for address in addresses if ipv6 or ":" not in address)


def _standalone_endpoints(state: ClusterState, network: Network) -> Iterable[Endpoint]:
    """Yield the endpoints of standalone containers, which resolve by name and are not VIP backends."""
    for standalone in (state.standalones_in(network.id) or {}).values():
        node = state.nodes.get(standalone.node_id)
        if node is None:
            continue
        attachment = next(item for item in standalone.networks if item.network_id == network.id)
        yield Endpoint(
            id=standalone.id,
            name=standalone.name,
            hostname=standalone.hostname or standalone.container_id[:SHORT_ID_LENGTH],
            node_id=node.id,
            vtep=node.vtep,
            mac=derive_mac(standalone.id, network.id),
            addresses=tuple(addressing.strip_prefix(address) for address in attachment.addresses),
            aliases=attachment.aliases,
        )


def _split_tasks(state: ClusterState, tasks: list[Task]) -> tuple[frozenset[str], frozenset[str]]:
    """Return the IDs of the endpoints that are `serving`, and of those that are a `canary`.

    A canary serves in place of a stable version that has no ready task, unless the canary's share is 0.
    """
    shares = {}
    for task in tasks:
        if not task.is_canary or task.service_id not in state.services:
            continue
        canary = state.services[task.service_id].active_canary
        if canary and canary.includes(task):
            shares[task.id] = canary.percent
    if not shares:
        return serving_tasks(state, tasks), frozenset()
    ready = serving_tasks(state, [task for task in tasks if shares.get(task.id) != 0])
    stable = {task.service_id for task in tasks if task.id in ready and task.id not in shares}
    held_back = {task.id for task in tasks if task.id in shares and task.service_id in stable}
    return ready - held_back, serving_tasks(state, tasks).intersection(shares)


def serving_tasks(cluster_state: ClusterState, tasks: Collection[Task]) -> frozenset[str]:
    """Return the IDs of the tasks that should receive traffic: running, desired running, on a healthy node.

    Nodes that have not yet contacted a new leader count as healthy, so a leader change removes no backends.
    If all of a service's tasks are on suspect nodes they are kept, because they may still respond. After a
    restore, a node that has not reconnected is suspect for services that have changed since the backup. Of
    two such tasks in one slot, the older one is on standby (see `plan.orchestrator.standby`). The last
    choice are the resumable tasks of down nodes. For unhealthy tasks, see `plan.orchestrator.health`.
    """
    changed = {task.service_id for task in tasks if ADOPTED_LABEL in task.labels}
    healthy: dict[str, list[Task]] = {}
    suspect: dict[str, list[Task]] = {}
    resumable: dict[str, list[Task]] = {}
    for task in tasks:
        node = cluster_state.nodes.get(task.node_id)
        if node is not None and node.liveness.may_serve and task.is_resumable:
            resumable.setdefault(task.service_id, []).append(task)
        if task.status.state != TaskState.RUNNING or (task.desired != TaskState.RUNNING and not task.kept):
            continue
        state = node.status.state if node is not None else NodeState.DOWN
        if (
            task.service_id in changed
            and state is NodeState.UNKNOWN
            and node
            and node.description.unconfirmed
        ):
            state = NodeState.DISCONNECTED
        if state in (NodeState.READY, NodeState.UNKNOWN):
            healthy.setdefault(task.service_id, []).append(task)
        elif state is NodeState.DISCONNECTED:
            suspect.setdefault(task.service_id, []).append(task)
    for service_id, own in (*suspect.items(), *resumable.items()):
        healthy.setdefault(service_id, own)
    chosen = (with_traffic(cluster_state, _without_standby(own)) for own in healthy.values())
    return frozenset(task.id for own in chosen for task in own)


def _without_standby(tasks: list[Task]) -> list[Task]:
    """Return a service's running tasks, except those with a newer one in their slot."""
    newest: dict[int | str, int] = {}
    for task in tasks:
        newest[task.slot_key] = max(task.created_at, newest.get(task.slot_key, 0))
    return [task for task in tasks if task.kept or task.created_at == newest[task.slot_key]]


# ---------------------------------------------------------------- services


def service_entries(state: ClusterState, network: Network, ids: Iterable[str]) -> tuple[ServiceEntry, ...]:
    """Return the entries of the services with these IDs, skipping services that do not exist."""
    entries: list[ServiceEntry] = []
    for service_id in sorted(ids):
        service = state.services.get(service_id)
        if service is not None:
            entries.append(_service_entry(service, network))
    return tuple(entries)


def _service_entry(service: Service, network: Network) -> ServiceEntry:
    attached = [item for item in service.view.task_template.networks if item.target == network.id]
    canary = service.active_canary
    return ServiceEntry(
        id=service.id,
        name=service.name,
        aliases=tuple(sorted({alias for item in attached for alias in item.aliases})),
        vips=tuple(
            addressing.strip_prefix(vip.address) for vip in service.vips if vip.network_id == network.id
        ),
        canary=CanaryShare(canary.spec_version, canary.percent) if canary else None,
        stack=service.view.labels.get(NAMESPACE_LABEL, ""),
    )


# ---------------------------------------------------------------- routing mesh


def uses_ingress(service: Service) -> bool:
    """Return whether the service is proxied, or has a port in the routing mesh."""
    return any(port.publish_mode != "host" for port in service.ports) or service.view.is_proxied


def _default_source(protocol: str) -> str:
    """Return the default source mode. SCTP needs SNAT: a server replies from the address of its route to the
    client, and the route to an external client does not use the ingress network.
    """
    return "snat" if protocol == "sctp" else "preserve"


def _bind_address(host_ip: str) -> str:
    return pools.canonical(host_ip) or host_ip


def _published_ports(state: ClusterState) -> tuple[PublishedPort, ...]:
    return tuple(
        PublishedPort(
            service_id=service.id,
            protocol=port.protocol,
            published=port.published_port,
            target=port.target_port,
            source=port.source or _default_source(port.protocol),
            host=_bind_address(local_ports.host_ip(state, service, port)),
        )
        for service in state.services
        for port in service.ports
        if port.publish_mode != "host"
    )


def _ingress_nodes(network: Network, nodes: list[Node], *, ipv6: bool) -> tuple[IngressNode, ...]:
    entries: list[IngressNode] = []
    for node in nodes:
        addresses = tuple(addressing.strip_prefix(item) for item in node.ingress if ipv6 or ":" not in item)
        if addresses:
            entries.append(
                IngressNode(
                    id=node.id,
                    number=addressing.offset(addresses[0], network.subnets[0].subnet),
                    vtep=node.vtep,
                    mac=derive_mac(node.id, network.id),
                    addresses=addresses,
                )
            )
    return tuple(entries)
