"""Address allocation invariants in the cluster state.

An assigned task keeps its addresses, and a task may wait for an address only while a network is full.
Uniqueness of addresses, subnets and ports is covered by `state.invariants`.
"""

from collections.abc import Iterable, Iterator

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.network import addressing
from swarmpy.model.objects import Network
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator.addresses import MESSAGE_PENDING_ALLOCATION
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.state.cluster_state import ClusterState


class AddressChecker(Checker):
    """Checks address allocation in the cluster state."""

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check that an assigned task keeps its addresses."""
        for key, task in transition.new.tasks.rows.items():
            before = transition.old.tasks.rows.get(key)
            if before is None or before is task or before.status.state < TaskState.ASSIGNED:
                continue
            if before.networks != task.networks:
                yield "address-kept", f"addresses of task {task.name} changed after assignment"


def _used_addresses(state: ClusterState, network: Network) -> Iterator[str]:
    """Yield every allocated address in `network`."""
    for service in state.services:
        yield from (
            addressing.strip_prefix(vip.address) for vip in service.vips if vip.network_id == network.id
        )
    for _, task in sorted((state.task_map_in(network.id) or {}).items()):
        if task.status.state not in TERMINAL:
            for attachment in task.networks:
                if attachment.network_id == network.id:
                    yield from (addressing.strip_prefix(address) for address in attachment.addresses)
    if network.view.ingress:
        for node in state.nodes:
            yield from (addressing.strip_prefix(item) for item in node.ingress)


def check_address_waits(state: ClusterState) -> tuple[frozenset[str], list[CheckFailure]]:
    """Return the IDs of services blocked by a full network, and failures for tasks waiting without cause."""
    exempt: set[str] = set()
    failures: list[CheckFailure] = []
    for task in state.unassigned_tasks():
        if task.status.message != MESSAGE_PENDING_ALLOCATION or not task.status.err:
            continue
        full = [
            network for network in _attached_networks(state, task.view.networks) if _is_full(state, network)
        ]
        if full or _is_ingress_full(state):
            exempt.add(task.service_id)
        else:
            failures.append(
                (
                    "room-is-used",
                    f"task {task.name} is waiting for an address, but no network is full: {task.status.err}",
                )
            )
    return frozenset(exempt), failures


def _attached_networks(state: ClusterState, attachments: Iterable[object]) -> Iterator[Network]:
    for attachment in attachments:
        network = state.networks.get(getattr(attachment, "target", ""))
        if network is not None:
            yield network


def _is_full(state: ClusterState, network: Network) -> bool:
    used = set(_used_addresses(state, network))
    for subnet in network.subnets:
        if ":" in subnet.subnet:
            continue
        if sum(addressing.in_subnet(item, subnet.subnet) for item in used) < pools.capacity(subnet):
            return False
    return True


def _is_ingress_full(state: ClusterState) -> bool:
    ingress = state.ingress_network()
    return ingress is not None and _is_full(state, ingress)
