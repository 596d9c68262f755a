"""Judges which nodes a name may lead to, from the cluster state and the answers of their health paths."""

from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.features.addresses.plan.admission import matching_nodes
from swarmpy.features.addresses.plan.dns_sets import TYPES, Candidates, type_of
from swarmpy.features.addresses.plan.public_addresses import public_addresses
from swarmpy.model.lifecycle import Availability, NodeState
from swarmpy.model.objects import Address, Node
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import status
from swarmpy.state.cluster_state import ClusterState

FAIL_TIME = 5 * SECOND
"""How long a published node may fail its check."""
SETTLE_TIME = 30 * SECOND
"""How long a node must pass again before it returns, unless no other serves."""


class Health(NamedTuple):
    """The result of the checks of one public address."""

    passes: bool
    since: int
    """When the result last changed (cluster time, ns), or 0 if this leader has only seen it pass."""
    is_probed: bool
    """Whether the result comes from the health path, and not from the node's state."""

    def has_failed(self, now: int) -> bool:
        """Return whether the address has failed for long enough to be withdrawn."""
        return not self.passes and now - self.since >= FAIL_TIME


def eligible_nodes(state: ClusterState, name: Address) -> dict[str, Node]:
    """Return the nodes that match the name's constraints, by public address.

    A machine that has joined again shares its address with its former self, so a node that is up wins.
    """
    nodes = sorted(matching_nodes(state, name), key=status.is_reachable)
    return {address: node for node in nodes for address in public_addresses(node)}


def known_nodes(state: ClusterState) -> dict[str, Node]:
    """Return all nodes by their public and advertised addresses, preferring the former and live nodes."""
    nodes = sorted(state.nodes, key=status.is_reachable)
    advertised = {node.status.address: node for node in nodes}
    return advertised | {address: node for node in nodes for address in public_addresses(node)}


def judge(
    now: int, before: Mapping[str, Health], nodes: Mapping[str, Node], answers: Mapping[str, bool | None]
) -> dict[str, Health]:
    """Return the health of each address in `nodes` after a round of probes, in which None is no answer.

    The probe counts, because a node whose daemon is stopped still serves. If no address of an IP version
    answers, there is no route or the leader cannot reach any, and the nodes' states count instead.
    """
    answering = {type_of(address) for address, answer in answers.items() if answer is not None}
    health = {}
    for address, node in nodes.items():
        is_probed = type_of(address) in answering
        is_ready = node.status.state is NodeState.READY and not status.is_unavailable(node)
        passes = bool(answers.get(address)) if is_probed else is_ready
        old = before.get(address, Health(True, 0, is_probed))
        health[address] = Health(passes, old.since if passes == old.passes else now, is_probed)
    return health


def is_leaving(now: int, node: Node) -> bool:
    """Return whether the node is drained, shuts down, or is about to be rebooted."""
    reboot = status.planned_reboot(node)
    if reboot and (now < reboot.until or status.is_emptying(node)):
        return True
    return status.is_shutting_down(node) or status.availability(node) == Availability.DRAIN


def candidates(now: int, state: ClusterState, name: Address, health: Mapping[str, Health]) -> Candidates:
    """Rank the nodes' addresses. One that has not been checked yet is neither added nor removed."""
    nodes = eligible_nodes(state, name)
    failed = {address for address, result in health.items() if result.has_failed(now)}
    retained: set[str] = set()
    for kind in TYPES:
        alive = {address for address in nodes.keys() - failed if type_of(address) == kind}
        staying = {address for address in alive if not is_leaving(now, nodes[address])}
        retained |= staying or alive  # a node that is about to leave is better than a dead one
    passing = [address for address in retained & health.keys() if health[address].passes]
    passing.sort(key=lambda one: (not status.is_reachable(nodes[one]), nodes[one].hostname, one))
    return Candidates(
        known=frozenset(known_nodes(state)),
        eligible=frozenset(nodes),
        retained=frozenset(retained),
        passing=tuple(passing),
        settled=frozenset(address for address in passing if now - health[address].since >= SETTLE_TIME),
    )
