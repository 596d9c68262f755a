"""Node predicates shared by the planners: reachability and availability."""

from functools import lru_cache

from swarmpy.model.labels import reboot
from swarmpy.model.lifecycle import (
    MESSAGE_DOWN,
    MESSAGE_SHUTTING_DOWN,
    MESSAGE_TOO_OLD,
    Availability,
    NodeState,
)
from swarmpy.model.objects import Node
from swarmpy.model.specs import node_view
from swarmpy.state.cluster_state import ClusterState

FLAPPING_LOSSES = 2


def has_connected(node: Node) -> bool:
    """Return whether the node has ever had a session. An interrupted join leaves one that has not."""
    return bool(node.description.engine_version)


def is_reachable(node: Node | None) -> bool:
    """Return whether the node exists and is not down."""
    return node is not None and node.status.state != NodeState.DOWN


def is_unresponsive(node: Node) -> bool:
    """Return whether the node is down for lack of heartbeats, so that its containers may be running."""
    return node.status.state is NodeState.DOWN and node.status.message == MESSAGE_DOWN


def lacks_only_daemon(node: Node | None) -> bool:
    """Return whether the node is down, but its machine has not stopped answering the leader's probes."""
    if node is None or not is_unresponsive(node):
        return False
    return node.liveness.may_serve and bool(node.liveness.host_answers)


def is_flapping(node: Node) -> bool:
    """Return whether the node has gone down repeatedly of late."""
    return node.liveness.losses >= FLAPPING_LOSSES


def availability(node: Node) -> Availability:
    """Return the availability set in the node's spec."""
    return _parse_availability(node.spec)


@lru_cache(maxsize=20_000)
def _parse_availability(spec: str) -> Availability:
    return Availability[node_view(spec).availability.upper()]


def is_active(node: Node | None) -> bool:
    """Return whether the node exists and its availability is active."""
    return node is not None and availability(node) == Availability.ACTIVE


def is_shutting_down(node: Node | None) -> bool:
    """Return whether the node waits for its tasks to stop, so that its host can shut down."""
    return node is not None and node.description.problem == MESSAGE_SHUTTING_DOWN


def was_refused(node: Node) -> bool:
    """Return whether the node has connected with a version that is too old. Its containers may be running."""
    return node.description.problem == MESSAGE_TOO_OLD


def planned_reboot(node: Node | None) -> reboot.Reboot | None:
    """Return the reboot that the node's label announces."""
    if node is None or reboot.LABEL not in node.spec:
        return None
    return reboot.parse(node.view.labels.get(reboot.LABEL, ""))


def is_emptying(node: Node | None) -> bool:
    """Return whether the node is paused for a reboot, so that its tasks without local volumes must leave."""
    planned = planned_reboot(node)
    return bool(node and planned and planned.restore and availability(node) == Availability.PAUSE)


def is_draining(node: Node) -> bool:
    """Return whether visitors should be sent elsewhere, because the node is drained or about to go down."""
    return availability(node) == Availability.DRAIN or is_shutting_down(node) or is_emptying(node)


def is_rebooting(node: Node | None) -> bool:
    """Return whether the node is away for a planned reboot, so that tasks wait for it whatever their
    affinity.

    A reboot label that was left behind does not cover a failure after the label's deadline.
    """
    planned = planned_reboot(node)
    return bool(node and planned and (is_emptying(node) or node.status.since < planned.until))


def is_nearly_full(node: Node) -> bool:
    """Return whether the node is about to run out of disk space."""
    return node.description.disk is not None and node.description.disk.is_full


def tunnel_problem(node: Node) -> str:
    """Return why the tunnel that carries the node's overlays does not work, or ""."""
    return node.tunnel.problem if node.tunnel and node.tunnel.active else ""


def is_unavailable(node: Node) -> bool:
    """Return whether a broken overlay path makes the node serve visitors worse than another does."""
    return node.description.path_verdict is not None and node.description.path_verdict.unavailable


def discouraged_services(node: Node) -> tuple[str, ...]:
    """Return the IDs of the services whose tasks a broken overlay path would cut off from their site here."""
    return node.description.path_verdict.discouraged if node.description.path_verdict else ()


def is_last_resort(node: Node) -> bool:
    """Return whether the node should get only the tasks that fit nowhere else."""
    if node.description.path_verdict and node.description.path_verdict.last_resort:
        return True
    return (
        is_nearly_full(node) or is_flapping(node) or bool(tunnel_problem(node) or node.description.conditions)
    )


def is_usable(node: Node | None) -> bool:
    """Return whether tasks may remain on the node: it exists and is not down, shutting down or drained."""
    if node is None or not is_reachable(node) or is_shutting_down(node):
        return False
    return availability(node) != Availability.DRAIN


def awaited_nodes(state: ClusterState) -> list[Node]:
    """Return the nodes that are not down, but whose tasks are known only from a restored backup."""
    return [node for node in state.nodes.rows.values() if node.description.unconfirmed and is_reachable(node)]


def has_same_address(one: Node, other: Node) -> bool:
    """Return whether two nodes have an address that only one machine can have at a time.

    All nodes behind a router share its public address, so their addresses on the LAN must match too.
    """
    if one.status.address != other.status.address:
        return False
    if other.tunnel is None or any(
        item.address == other.status.address for item in other.host_usage.addresses
    ):
        return True
    return not set(one.host_usage.lan_addresses).isdisjoint(other.host_usage.lan_addresses)
