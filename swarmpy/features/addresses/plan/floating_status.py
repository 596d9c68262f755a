"""Whether a floating address works, and the likely cause if it does not."""

from collections.abc import Iterator
from typing import NamedTuple

from swarmpy.features.addresses.plan.admission import matching_nodes
from swarmpy.features.addresses.plan.members import holders, members_of
from swarmpy.model.network.floating import HOLDER, STANDBY, STARTING, STOPPED
from swarmpy.model.objects import Address
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.state.cluster_state import ClusterState

_LABELS = {
    "pending": "No holder",
    "no-holder": "No holder",
    "several-holders": "Several holders",
    "unreachable": "Unreachable",
}
"""The statuses in which visitors may not get through."""
_SEE_LIST = "correct that, and check with 'swarmpy address ls'"


class Status(NamedTuple):
    """`code` is `ok`, `degraded` or a key of _LABELS, and `nodes` are the holders' hostnames."""

    code: str
    nodes: list[str]
    cause: str = ""
    fix: str = ""


def status_of(state: ClusterState, address: Address) -> Status:
    """Judge a floating address by the reports of the nodes that are not down."""
    names = [node.hostname for node in holders(state, address)]
    if len(names) > 1:
        return Status(
            "several-holders",
            names,
            f"{', '.join(names)} do not hear each other, probably because a firewall drops VRRP",
            "allow IP protocol 112 between them or, if they are at different sites, constrain the address",
        )
    live = [(node, member) for node, member in members_of(state, address) if is_reachable(node)]
    states = {member.state for _, member in live}
    if not names and STANDBY not in states:
        return _without_holder(state, address)
    if not names:  # a standby hears a holder, whose daemon must be down
        names = [node.hostname for node, member in members_of(state, address) if member.state == HOLDER]
    for node, member in live:
        if member.error and member.state != STOPPED:
            return Status("unreachable", names, f"{node.hostname}: {member.error}")
    if not names:
        return Status("pending", names, "no node that is up reports the address", "see 'swarmpy node ls'")
    if STARTING in states and STANDBY not in states:
        return Status("pending", names, "the nodes are electing a holder")
    for node, member in live:
        if member.error and member.source:
            return Status("degraded", names, f"{node.hostname} cannot take over: {member.error}")
    return Status("ok", names)


def _without_holder(state: ClusterState, address: Address) -> Status:
    members = {node.id: member for node, member in members_of(state, address)}
    reasons = []
    for node in matching_nodes(state, address):
        member = members.get(node.id)
        if not is_reachable(node):
            reasons.append(f"{node.hostname} is down")
        elif member is None:
            reasons.append(f"{node.hostname} has not reported")
        elif member.error:
            reasons.append(f"{node.hostname}: {member.error}")
        else:
            return Status("pending", [], "the nodes are electing a holder")
    if not reasons:
        cause = f"no node satisfies {' and '.join(address.constraints)}"
        return Status("no-holder", [], cause, "label a node with 'swarmpy node update --label-add'")
    return Status("no-holder", [], "; ".join(reasons))


def floating_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the floating addresses that visitors may not reach, or that a node could not take over."""
    for address in facts.state.addresses:
        if address.floating is None or address.suspended:
            continue
        status = status_of(facts.state, address)
        if status.code == "ok" or (status.code == "pending" and status.nodes):
            continue
        yield Problem(
            kind="address",
            subject=address.id,
            name=address.name,
            severity="critical" if status.code in _LABELS else "warning",
            label=_LABELS.get(status.code, "Degraded"),
            detail=status.cause,
            fix=status.fix or _SEE_LIST,
        )


def suspended_addresses(facts: Facts) -> Iterator[Problem]:
    """Yield the floating addresses and DNS names that a restored cluster has not been told to claim."""
    for address in facts.state.addresses:
        if address.suspended:
            yield Problem(
                kind="address",
                subject=address.id,
                name=address.name,
                severity="warning",
                label="Suspended",
                detail="the cluster was restored, and the original may still be using the address",
                fix=f"if the original is gone, run 'swarmpy address resume {address.name}'",
                delay=10 * MINUTE,
            )


def lone_holders(facts: Facts) -> Iterator[Problem]:
    """Yield the floating addresses that would be lost with their holder."""
    for address in facts.state.addresses:
        members = members_of(facts.state, address)
        able = [node for node, member in members if is_reachable(node) and member.state != STOPPED]
        if len(able) == 1 and not address.suspended:
            yield Problem(
                kind="address-standby",
                subject=address.id,
                name=address.name,
                severity="warning",
                label="No standby",
                detail=f"only {able[0].hostname} can hold it",
                fix="add a node that is on its network and satisfies its constraints",
            )
