"""The nodes that share a floating address: what each is sent, and the record of what each reports."""

import ipaddress
from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.features.addresses.plan.election import CUT_OFF, FAILING, OK, PRIORITIES
from swarmpy.model import commands as c
from swarmpy.model.network import floating as f
from swarmpy.model.objects import Address, Node
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.nodes.status import is_draining, is_last_resort, is_reachable, is_unavailable
from swarmpy.plan.problems.paths import confirmed_paths
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_ERROR_LENGTH = 300


def members_of(state: ClusterState, address: Address) -> list[tuple[Node, f.FloatingMember]]:
    """Return the nodes that have reported on a floating address, with their reports, sorted by hostname."""
    members = address.floating.members if address.floating else {}
    found = [(node, members[node.id]) for node in state.nodes if node.id in members]
    return sorted(found, key=lambda pair: pair[0].hostname)


def holders(state: ClusterState, address: Address) -> list[Node]:
    """Return the nodes that hold the address, except those whose report may be stale as they are down."""
    members = members_of(state, address)
    return [node for node, member in members if member.state == f.HOLDER and is_reachable(node)]


def assignments(state: ClusterState, node: Node) -> f.FloatingAssignments:
    """Return a node's addresses. A member that is down stays a peer, since its keepalived may be running."""
    assigned = []
    ineligible = []
    for address in state.addresses:
        if address.floating is None:
            continue
        if not node_matches(address.constraints, node):
            ineligible.append(address.name)
            continue
        peers = {member.source for key, member in address.floating.members.items() if key != node.id}
        assignment = f.Assignment(
            address=address.name,
            router_id=address.floating.router_id,
            peers=tuple(sorted(peers - {""})),
            suspended=address.suspended,
            drained_holder=_relay_target(state, address.floating),
            rivals=_rivals(state, address, node),
        )
        assigned.append(assignment)
    return f.FloatingAssignments(
        addresses=tuple(assigned), draining=bool(assigned) and is_draining(node), ineligible=tuple(ineligible)
    )


def _rivals(state: ClusterState, address: Address, node: Node) -> tuple[str, ...]:
    """Return the members for whose sake the node stays out. The healthiest that hear each other remain."""
    if not confirmed_paths(node):
        return ()

    def rank(pair: tuple[Node, f.FloatingMember]) -> tuple[bool, int, bool]:
        one, member = pair
        return is_unavailable(one), -PRIORITIES.get(member.health, PRIORITIES[OK]), is_last_resort(one)

    remaining: list[Node] = []
    for candidate, member in sorted(members_of(state, address), key=rank):
        silent = {path.peer for path in confirmed_paths(candidate) if not path.peer_answers}
        rivals = tuple(one.vtep for one in remaining if one.id in silent)
        if candidate.id == node.id:
            return rivals
        cannot_start = member.state == f.STOPPED and member.error
        if not rivals and not cannot_start:
            remaining.append(candidate)
    return ()


def _drained_holder(state: ClusterState, floating: f.Floating) -> str:
    """Return the ID of the node whose connections outlast a move. It is known before the address moves."""
    for node_id in sorted(floating.holders):
        node = state.nodes.get(node_id)
        if node is not None and is_draining(node):
            return node_id
    if floating.drained_holder in floating.holders or floating.drained_holder not in floating.members:
        return ""
    return floating.drained_holder


def _relay_target(state: ClusterState, floating: f.Floating) -> str:
    """Return the drained holder's source address, or "" if its clients should connect again instead."""
    node_id = _drained_holder(state, floating)
    if not is_reachable(state.nodes.get(node_id)):
        return ""
    member = floating.members[node_id]
    if member.state == f.STOPPED or member.health in (CUT_OFF, FAILING):
        return ""
    return member.source


def record_reports(state: ClusterState, reports: Mapping[str, f.FloatingReport]) -> list[Change]:
    """Return the changes that bring the addresses in line with the reports of the nodes with a session."""
    changes: list[Change] = []
    for address in state.addresses:
        if address.floating is None:
            continue
        members = _current_members(state, address, address.floating.members, reports)
        if members != address.floating.members:
            drained_holder = _drained_holder(state, address.floating)
            floating = replace(address.floating, members=members, drained_holder=drained_holder)
            changes.append(Put(replace(address, floating=floating), "floating address reported"))
    return changes


def _current_members(
    state: ClusterState,
    address: Address,
    known: Mapping[str, f.FloatingMember],
    reports: Mapping[str, f.FloatingReport],
) -> dict[str, f.FloatingMember]:
    """Merge reports into the record. A node that is no longer eligible stays until it has handed over."""
    reported = {}
    absent = {}
    for node in state.nodes:
        is_eligible = node_matches(address.constraints, node)
        report = reports.get(node.id, f.FloatingReport()).addresses.get(address.name)
        if report is not None and (is_eligible or node.id in known):
            reported[node.id] = _sanitized(address, report)
        elif node.id in known and (is_eligible or node.id not in reports):
            absent[node.id] = known[node.id]
    if any(member.state == f.HOLDER for member in reported.values()):
        for key, member in absent.items():
            if member.state == f.HOLDER:  # it could not report that it lost the address
                absent[key] = replace(member, state=f.STANDBY, error="")
    return reported | absent


def _sanitized(address: Address, report: f.MemberReport) -> f.FloatingMember:
    return f.FloatingMember(
        source=valid_source(address, report.source),
        state=report.state if report.state in f.STATES else f.STOPPED,
        health=report.health if report.health in PRIORITIES else "",
        error=report.error[:MAX_ERROR_LENGTH],
    )


def valid_source(address: Address, text: str) -> str:
    """Return a node's reported source, or "" if it is unfit for the other nodes' configuration files."""
    try:
        source = ipaddress.ip_address(text)
    except ValueError:
        return ""
    if "%" in text or source.version != ipaddress.ip_address(address.name).version:
        return ""
    return str(source)


def _record(_now: int, state: ClusterState, command: c.ReportFloating) -> Admitted:
    return record_reports(state, command.reports), c.Result()


COMMANDS = (Declaration(c.ReportFloating, _record, audit=ROUTINE),)
