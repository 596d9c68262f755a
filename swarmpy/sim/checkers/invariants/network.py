"""Network invariants of the cluster state: addresses, subnets, VXLAN IDs and ports.

The simulator checks the nodes' kernel state separately.
"""

from collections.abc import Iterator
from itertools import pairwise

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.network import addressing, fixed
from swarmpy.model.objects import Network, StandaloneContainer, Task
from swarmpy.state.cluster_state import ClusterState


def _address_owners(state: ClusterState, network: Network) -> Iterator[tuple[str, str]]:
    """Yield (address, owner) for every address allocated in `network`."""
    for service in state.services:
        vips = (vip.address for vip in service.vips if vip.network_id == network.id)
        yield from ((address, f"service {service.name}") for address in vips)
    for task_id, task in sorted((state.task_map_in(network.id) or {}).items()):
        if task.status.state not in TERMINAL:
            named = {one for item in task.networks for one in fixed.addresses(item.driver_opts)}
            for address in _addresses(task, network):
                is_fixed = addressing.strip_prefix(address) in named
                yield address, "the tasks that name it" if is_fixed else f"task {task_id}"
    for standalone_id, standalone in sorted((state.standalones_in(network.id) or {}).items()):
        yield from (
            (address, f"standalone container {standalone_id}") for address in _addresses(standalone, network)
        )
    if network.view.ingress:
        yield from ((address, f"node {node.id}") for node in state.nodes for address in node.ingress)
    for subnet in network.subnets:
        yield from ((address, "the network itself") for address in (subnet.gateway, *subnet.reserved))


def _addresses(task: Task | StandaloneContainer, network: Network) -> Iterator[str]:
    for attachment in task.networks:
        if attachment.network_id == network.id:
            yield from attachment.addresses


def addresses_unique(state: ClusterState) -> Iterator[str]:
    """Check that no address has two owners."""
    for network in state.networks:
        seen: dict[str, str] = {}
        for cidr, owner in _address_owners(state, network):
            address = cidr.partition("/")[0]
            other = seen.setdefault(address, owner)
            if other != owner:
                yield f"{address} in network {network.name} is held by {other} and by {owner}"


def addresses_in_subnet(state: ClusterState) -> Iterator[str]:
    """Check that every address is in a subnet of its network."""
    for network in state.networks:
        for address, owner in _address_owners(state, network):
            if not any(addressing.in_subnet(address, subnet.subnet) for subnet in network.subnets):
                yield f"{address} of {owner} is in no subnet of network {network.name}"


def subnets_disjoint(state: ClusterState) -> Iterator[str]:
    """Check that no two subnets overlap."""
    ranges = []
    for network in state.networks:
        for subnet in network.subnets:
            net = addressing.parse(subnet.subnet)
            ranges.append((net.version, int(net.network_address), int(net.broadcast_address), subnet.subnet))
    ranges.sort()
    for before, after in pairwise(ranges):
        if before[0] == after[0] and after[1] <= before[2]:
            yield f"{before[3]} and {after[3]} overlap"


def ids_unique(state: ClusterState) -> Iterator[str]:
    """Check that VXLAN IDs, network names and the ingress network are unique."""
    vnis: dict[int, str] = {}
    names: dict[str, str] = {}
    for network in state.networks:
        if network.vni and vnis.setdefault(network.vni, network.id) != network.id:
            yield f"VXLAN id {network.vni} is used twice"
        if not network.view.removed and names.setdefault(network.name.lower(), network.id) != network.id:
            yield f"two networks are named {network.name}"
    if sum(network.view.ingress for network in state.networks) > 1:
        yield "there are two ingress networks"


def standalones_attached(state: ClusterState) -> Iterator[str]:
    """Check that each standalone container has addresses on attachable networks and is not also a task."""
    for standalone in state.standalone_containers:
        if standalone.id in state.tasks:
            yield f"{standalone.id} is both a standalone container and a task"
        if not standalone.networks:
            yield f"standalone container {standalone.id} has no network"
        for attachment in standalone.networks:
            network = state.networks.get(attachment.network_id)
            if network is None or not network.view.attachable or not attachment.addresses:
                yield (
                    f"standalone container {standalone.id} has an invalid attachment to network "
                    f"{attachment.network_id}"
                )


def ports_unique(state: ClusterState) -> Iterator[str]:
    """Check that no routing mesh port is published twice."""
    seen: dict[tuple[str, int], str] = {}
    for service in state.services:
        for port in service.ports:
            if port.publish_mode != "host":
                other = seen.setdefault((port.protocol, port.published_port), service.name)
                if other != service.name:
                    yield (
                        f"port {port.published_port}/{port.protocol} is published by {other} and by "
                        f"{service.name}"
                    )


def attachments_immutable(old: ClusterState, new: ClusterState) -> Iterator[str]:
    """Check that an assigned task's attachments never change.

    An unassigned task may gain one, for example when the ingress network is recreated.
    """
    for key, before in old.tasks.rows.items():
        after = new.tasks.get(key)
        if (
            after is not None
            and before.status.state >= TaskState.ASSIGNED
            and after.networks != before.networks
        ):
            yield f"task {key} changed attachments from {before.networks} to {after.networks}"
