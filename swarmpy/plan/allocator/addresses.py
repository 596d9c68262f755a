"""IP address allocation for services (VIPs), tasks, standalone containers and nodes.

Each gets one address per network and IP version; nodes only on the ingress network. Usage is derived from the
cluster state, so addresses cannot leak: one is in use while a service, node, standalone container or
non-terminal task holds it. A task's addresses never change, and a freed address is reused last. An exhausted
network is reported in the status of the waiting task. For addresses that a spec names, see `fixed_addresses`.
"""

from collections.abc import Generator, Iterable, Sequence
from heapq import heapify, heappop, heappush

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.network import addressing, fixed
from swarmpy.model.objects import (
    AnyObject,
    Attachment,
    Network,
    Node,
    Service,
    Subnet,
    Task,
    TaskStatus,
    Vip,
)
from swarmpy.plan.allocator import attachments, fixed_addresses, pools
from swarmpy.plan.allocator.address_queue import AddressQueue, fifo_key
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_PENDING_ALLOCATION = "pending address allocation"
YIELD_EVERY = 100
"""Services or nodes processed between yields."""
AllocationSteps = Generator[None, None, tuple[tuple[Change, ...], frozenset[str]]]
"""Generator that returns the changes and the IDs to requeue (changed, or still without an address)."""
IPV6_FEATURE = "ipv6"
"""Node feature that indicates IPv6 support on overlay networks."""


class _NetworkAllocator:
    """Address allocator for one network, valid for one plan."""

    def __init__(self, state: ClusterState, network: Network) -> None:
        self.network = network
        self.used = used_addresses(state, network) | fixed_addresses.reserved(state, network)
        self.subnets = list(network.subnets)
        self._exhausted: set[int] = set()
        """IP versions with no free address. Avoids a full subnet scan for each of thousands of waiting
        tasks.
        """

    def allocate(self, versions: frozenset[int] = frozenset({4, 6})) -> tuple[str, ...] | None:
        """Allocate one address for each of `versions` that the network has. Return None if any is
        exhausted.
        """
        addresses: list[str] = []
        subnets = list(self.subnets)
        for version in sorted(versions & {_ip_version(subnet) for subnet in subnets}):
            allocated = self._first_free(subnets, version) if version not in self._exhausted else None
            if allocated is None:
                self._exhausted.add(version)
                return None
            addresses.append(allocated)
        self.subnets = subnets
        self.used.update(addressing.strip_prefix(address) for address in addresses)
        return tuple(addresses)

    def reserve(self, address: str) -> str:
        """Reserve a specific address and return it in CIDR form. Raises ClusterError with Docker's
        message.
        """
        requested = pools.canonical(addressing.strip_prefix(address))
        subnet = next(
            (
                subnet
                for subnet in self.subnets
                if requested and addressing.in_subnet(requested, subnet.subnet)
            ),
            None,
        )
        if subnet is None:
            raise InvalidArgument(
                f"Invalid address {address}: It does not belong to any of this network's subnets"
            )
        if not pools.is_allocatable(subnet, requested):
            raise InvalidArgument(
                f"Invalid address {address}: it is reserved in network {self.network.name} (as the "
                "gateway, the first or last address of the subnet, or with --aux-address)"
            )
        if requested in self.used:
            raise FailedPrecondition(f"Address already in use: {requested} in network {self.network.name}")
        self.used.add(requested)
        return f"{requested}/{addressing.parse(subnet.subnet).prefixlen}"

    def allocate_with(self, named: tuple[str, ...]) -> tuple[str, ...] | None:
        """Like `allocate`, but use the `named` addresses for their IP versions. They are not checked."""
        if not named:
            return self.allocate()
        allocated = self.allocate(frozenset({4, 6}).difference(map(pools.ip_version, named)))
        if allocated is None:
            return None
        given = (
            f"{address}/{addressing.parse(subnet.subnet).prefixlen}"
            for address in named
            for subnet in self.subnets
            if addressing.in_subnet(address, subnet.subnet)
        )
        return tuple(sorted((*given, *allocated), key=pools.ip_version))

    def _first_free(self, subnets: list[Subnet], version: int) -> str | None:
        for number, subnet in enumerate(subnets):
            if _ip_version(subnet) == version:
                allocated = pools.next_address(subnet, self.used)
                if allocated is not None:
                    address, subnets[number] = allocated
                    return address
        return None

    def checkpoint(self) -> list[Subnet]:
        """Return the allocation cursors, for `rollback`."""
        return list(self.subnets)

    def rollback(self, checkpoint: list[Subnet], addresses: tuple[str, ...]) -> None:
        """Restore `checkpoint` and release `addresses`."""
        self.subnets = checkpoint
        self.used.difference_update(addressing.strip_prefix(address) for address in addresses)

    def exhausted_message(self) -> str:
        """Return the error message for an exhausted network."""
        size = sum(pools.capacity(subnet) for subnet in self.subnets if _ip_version(subnet) == 4)
        subnets = ", ".join(subnet.subnet for subnet in self.subnets)
        consumers = "tasks, or nodes that are gone," if self.network.view.ingress else "tasks"
        return (
            f"no address is free in network {self.network.name} ({subnets}): all {size} are in use; remove "
            f"{consumers} or use a network with a larger subnet"
        )


class _Ipam:
    """The per-network allocators of one plan."""

    def __init__(self, state: ClusterState) -> None:
        self.state = state
        self.ingress = state.ingress_network()
        self._allocators: dict[str, _NetworkAllocator] = {}

    def for_network(self, network_id: str) -> _NetworkAllocator | None:
        """Return the network's allocator, or None if the network does not exist."""
        allocator = self._allocators.get(network_id)
        if allocator is None:
            network = self.state.networks.get(network_id)
            if network is None:
                return None
            allocator = self._allocators[network_id] = _NetworkAllocator(self.state, network)
        return allocator

    def cursor_changes(self) -> list[Change]:
        """Return updates for the networks whose allocation cursor moved."""
        return [
            Put(replace(one.network, subnets=tuple(one.subnets)), "allocation cursor advanced")
            for _, one in sorted(self._allocators.items())
            if tuple(one.subnets) != one.network.subnets
        ]


def truncate_changes(changes: Sequence[Change], limit: int) -> tuple[Change, ...]:
    """Keep the first `limit` changes, plus all cursor updates, which come last."""
    return (*changes[:limit], *(item for item in changes[limit:] if isinstance(_put_item(item), Network)))


def order_cursors_first(changes: Iterable[Change]) -> tuple[Change, ...]:
    """Move each network's cursor update before the first change that uses an address on that network.

    Only a prefix of a large plan is committed. Without the cursor, a freed address could be reassigned to
    another service immediately, while clients still have it cached under the old name.
    """
    ordered: list[Change] = []
    cursors: dict[str, Change] = {}
    others: list[Change] = []
    for change in changes:
        item = _put_item(change)
        if not isinstance(item, Network):
            others.append(change)
        elif item.view.ingress:
            ordered.append(change)  # goes first: nodes also have ingress addresses
        else:
            cursors[item.id] = change
    for change in others:
        item = _put_item(change) if cursors else None
        network_ids = []
        if isinstance(item, Task):
            network_ids = [attachment.network_id for attachment in item.networks]
        elif isinstance(item, Service):
            network_ids = [vip.network_id for vip in item.vips]
        ordered += [cursors.pop(key) for key in network_ids if key in cursors]
        ordered.append(change)
    return (*ordered, *cursors.values())


def _put_item(change: Change) -> AnyObject | None:
    return change.item if isinstance(change, Put) else None


def _ip_version(subnet: Subnet) -> int:
    return addressing.parse(subnet.subnet).version


def used_addresses(state: ClusterState, network: Network) -> set[str]:
    """Return the addresses in use on a network, without prefix lengths."""
    used = {
        addressing.strip_prefix(address)
        for task in (state.task_map_in(network.id) or {}).values()
        if task.status.state not in TERMINAL
        for attachment in task.networks
        if attachment.network_id == network.id
        for address in attachment.addresses
    }
    for standalone in (state.standalones_in(network.id) or {}).values():
        used.update(
            addressing.strip_prefix(address)
            for attachment in standalone.networks
            if attachment.network_id == network.id
            for address in attachment.addresses
        )
    for service in (state.services_in(network.id) or {}).values():
        used.update(
            addressing.strip_prefix(vip.address) for vip in service.vips if vip.network_id == network.id
        )
    if network.view.ingress:
        for node in state.nodes.rows.values():
            used.update(addressing.strip_prefix(address) for address in node.ingress)
    return used


# ---------------------------------------------------------------- services


def may_have_vips(service: Service) -> bool:
    """Return whether the service has VIPs, or could get some if the networks change."""
    view = service.view
    return bool(service.vips or view.task_template.networks or view.ports)


def allocate_vips(_now: int, state: ClusterState, service_ids: Iterable[str], limit: int) -> AllocationSteps:
    """Allocate missing VIPs and release unneeded ones, stopping after more than `limit` changes. A service
    gets no VIP on an exhausted network.
    """
    ipam = _Ipam(state)
    changes: list[Change] = []
    requeue: set[str] = set()
    for count, service_id in enumerate(service_ids):
        if count % YIELD_EVERY == YIELD_EVERY - 1:
            yield
        service = state.services[service_id]
        networks = attachments.vip_networks(service, ipam.ingress)
        wanted = [vip_key for key in networks for vip_key in _vip_keys(state, key)]
        existing = {(vip.network_id, pools.ip_version(vip.address)): vip for vip in service.vips}
        if list(existing) == wanted:
            continue
        vips = [existing.get(vip_key) or _allocate_vip(ipam, *vip_key) for vip_key in wanted]
        new_vips = tuple(vip for vip in vips if vip is not None)
        requeue.add(service_id)
        if new_vips != service.vips:
            changes.append(Put(replace(service, vips=new_vips), "VIPs allocated"))
            if len(changes) > limit:
                break
    return (*changes, *ipam.cursor_changes()), frozenset(requeue)


def _vip_keys(state: ClusterState, network_id: str) -> list[tuple[str, int]]:
    """Return a (network ID, IP version) pair for each VIP needed. The ingress network gets only Docker's
    single IPv4 VIP, because the routing mesh dispatches by port.
    """
    network = state.networks.get(network_id)
    if network is None or network.view.ingress:
        return [(network_id, 4)]
    if network.view.node_local:
        return []
    return [
        (network_id, version) for version in sorted({4} | {_ip_version(subnet) for subnet in network.subnets})
    ]


def _allocate_vip(ipam: _Ipam, network_id: str, version: int) -> Vip | None:
    allocator = ipam.for_network(network_id)
    allocated = allocator.allocate(frozenset({version})) if allocator else None
    return Vip(network_id, allocated[0]) if allocated else None


# ---------------------------------------------------------------- tasks


def allocate_tasks(now: int, state: ClusterState, address_queue: AddressQueue, limit: int) -> Plan:
    """Allocate addresses to waiting tasks, or record why that failed, making at most `limit` task changes."""
    ipam = _Ipam(state)
    changes: list[Change] = []
    errors: dict[tuple[str, str], str] = {}
    """Allocation errors by (template, endpoint), so that identical tasks skip the attempt."""
    heads = []
    for queue in address_queue.queues():
        task = next(queue)
        heads.append((fifo_key(task), task, queue))
    heapify(heads)
    while heads and len(changes) < limit:
        _, task, queue = heappop(heads)
        group_key = (task.template, task.endpoint)
        result = ("" if task.networks else errors.get(group_key, "")) or _allocate_attachments(ipam, task)
        if isinstance(result, str):
            if not task.networks:
                errors[group_key] = result
            task_changes = _mark_pending(now, task, result)
        else:
            task_changes = [Put(replace(task, networks=tuple(result)), "addresses allocated")]
        changes += task_changes
        # If this task is unchanged, so is the rest of its queue.
        if task_changes and (next_task := next(queue, None)) is not None:
            heappush(heads, (fifo_key(next_task), next_task, queue))
    return Plan((*changes, *ipam.cursor_changes())) if changes else EMPTY_PLAN


def _allocate_attachments(ipam: _Ipam, task: Task) -> list[Attachment] | str:
    """Return all of the task's attachments, or an error message. Allocation is all or nothing, so a task does
    not hold addresses on one network while it waits for another.
    """
    existing = {attachment.network_id: attachment for attachment in task.networks}
    if not existing and (error := _fixed_address_in_use(ipam.state, task)):
        return error
    result: list[Attachment] = []
    undo: list[tuple[_NetworkAllocator, list[Subnet], tuple[str, ...]]] = []
    for item in attachments.task_attachments(task, ipam.ingress):
        attachment = existing.get(item.target)
        if attachment is None:
            allocator = ipam.for_network(item.target)
            checkpoint = allocator.checkpoint() if allocator else []
            named = fixed.addresses(item.driver_opts)
            addresses = allocator.allocate_with(named) if allocator else None
            if allocator is None or addresses is None:
                for used_allocator, checkpoint_before, allocated in undo:
                    used_allocator.rollback(checkpoint_before, allocated)
                return allocator.exhausted_message() if allocator else f"network {item.target} not found"
            chosen = tuple(one for one in addresses if addressing.strip_prefix(one) not in named)
            undo.append((allocator, checkpoint, chosen))
            attachment = Attachment(
                network_id=item.target,
                addresses=addresses,
                aliases=item.aliases,
                driver_opts=item.driver_opts,
            )
        result.append(attachment)
    return result


def _fixed_address_in_use(state: ClusterState, task: Task) -> str:
    """Return why the task must wait for a fixed address, or "".

    Admission refuses an address that is in use, but it does not see automatic rollbacks or restores.
    """
    if not task.view.has_fixed_address:
        return ""
    for item in task.view.networks:
        if (network := state.networks.get(item.target)) is None:
            continue
        for address in fixed.addresses(item.driver_opts):
            if holder := fixed_addresses.holder(state, network, address, task.service_id):
                return (
                    f"the fixed address {address} in network {network.name} is in use by {holder}: remove "
                    "that, or give the service another address"
                )
    return ""


def _mark_pending(now: int, task: Task, err: str) -> list[Change]:
    status = task.status
    if (status.state, status.message, status.err) == (TaskState.PENDING, MESSAGE_PENDING_ALLOCATION, err):
        return []
    is_new = status.state != TaskState.PENDING
    pending = TaskStatus(state=TaskState.PENDING, at=now, message=MESSAGE_PENDING_ALLOCATION, err=err)
    return [Put(replace(task, status=pending, state_since=now if is_new else task.state_since), err)]


# ---------------------------------------------------------------- standalone containers


def allocate_standalone(
    state: ClusterState, requested: Iterable[Attachment]
) -> tuple[list[Attachment], list[Change]]:
    """Allocate a standalone container's attachments and return them with the cursor updates. Raises
    ClusterError unless all requested addresses are available.
    """
    ipam = _Ipam(state)
    result: list[Attachment] = []
    for item in requested:
        allocator = ipam.for_network(item.network_id)
        if allocator is None:
            raise NotFound(f"network {item.network_id} not found")
        reserved = [allocator.reserve(address) for address in item.addresses]
        missing_versions = frozenset({4, 6}) - {pools.ip_version(address) for address in reserved}
        allocated = allocator.allocate(missing_versions)
        if allocated is None:
            raise FailedPrecondition(allocator.exhausted_message())
        addresses = sorted((*reserved, *allocated), key=pools.ip_version)
        result.append(replace(item, addresses=tuple(addresses)))
    return result, ipam.cursor_changes()


# ---------------------------------------------------------------- nodes


def allocate_nodes(_now: int, state: ClusterState, node_ids: Iterable[str], limit: int) -> AllocationSteps:
    """Allocate or release the nodes' ingress addresses, stopping after more than `limit` changes.

    A node without kernel IPv6 support gets only an IPv4 address. A node gets its first address only when
    READY, because a token is enough to join and every join creates a node. `liveness` reclaims the addresses
    of down nodes.
    """
    ingress = state.ingress_network()
    ipam = _Ipam(state)
    changes: list[Change] = []
    requeue: set[str] = set()
    exhausted = False
    for count, node_id in enumerate(node_ids):
        if count % YIELD_EVERY == YIELD_EVERY - 1:
            yield
        node = state.nodes[node_id]
        if not node.ingress and node.status.state is not NodeState.READY:
            continue
        if exhausted and not node.ingress:
            requeue.add(node_id)
            continue
        addresses, complete = _allocate_node(ipam, ingress, node) if ingress is not None else ((), True)
        exhausted = exhausted or not (addresses or complete)
        if not complete or addresses != node.ingress:
            requeue.add(node_id)
        if addresses != node.ingress:
            reason = "ingress addresses allocated" if ingress else "ingress network removed"
            changes.append(Put(replace(node, ingress=addresses), reason))
            if len(changes) > limit:
                break
    return (*changes, *ipam.cursor_changes()), frozenset(requeue)


def ingress_key(ingress: Network | None) -> object:
    """Return a value that changes whenever node addresses on the ingress network must be recomputed."""
    return ingress and (ingress.id, *(subnet.subnet for subnet in ingress.subnets))


def _allocate_node(ipam: _Ipam, ingress: Network, node: Node) -> tuple[tuple[str, ...], bool]:
    """Return the node's ingress addresses, allocating missing ones if possible, and whether it has them
    all.
    """
    supported = {4, 6} if IPV6_FEATURE in node.description.features else {4}
    wanted = supported & {_ip_version(subnet) for subnet in ingress.subnets}
    addresses = [
        item for item in node.ingress if pools.ip_version(item) in wanted and _is_in_network(item, ingress)
    ]
    complete = True
    for version in sorted(wanted - {pools.ip_version(address) for address in addresses}):
        allocator = ipam.for_network(ingress.id)
        allocated = allocator.allocate(frozenset({version})) if allocator else None
        if allocated is None and version == 4:
            return (), False  # the routing mesh requires IPv4
        complete = complete and allocated is not None
        addresses += allocated or ()
    return tuple(sorted(addresses, key=pools.ip_version)), complete


def _is_in_network(address: str, network: Network) -> bool:
    return any(addressing.in_subnet(address, subnet.subnet) for subnet in network.subnets)
