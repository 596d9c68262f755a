"""Leaves out the ports that a commit publishes for development, if its stack has a route instead."""

from swarmpy.features.git.plan import status
from swarmpy.features.git.plan.deployment import Json, routed_services
from swarmpy.features.stacks.plan import ports
from swarmpy.features.stacks.plan.obstacles import Obstacles
from swarmpy.features.stacks.plan.ports import PrivatePorts, has_had_route, is_approved
from swarmpy.model.choices import CLOSED_PORTS
from swarmpy.model.specs import Port, compact_json, service_view
from swarmpy.model.text import first_few
from swarmpy.plan.access.fields import PORT_KINDS, Need, database_listener, needs_grant
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.lookup.choices import is_chosen

MAX_LISTED = 4
"""The ports of one service that the note names."""


def private_ports(owner: Owner, services: list[Json]) -> PrivatePorts:
    """Return a commit's ports if the stack has no route, and all of them are left out as database ports."""
    if routed_services(owner, services):
        return []
    return ports.private_ports(owner, [service_view(compact_json(spec)) for spec in services])


def leave_out(owner: Owner, services: list[Json], commit: str) -> list[str]:
    """Remove from the specs each port that is neither granted nor open now, and return at most one note.

    In a stack without a route, ports are the only way in. So they stay, and admission asks for their grants.
    There are two exceptions.

    A port whose number the cluster chooses needs no grant, so nobody would be asked. Such a port is still
    removed if it is a database's, or if the stack has had a route before.

    A database's port with a fixed number is removed if the stack is new and has no other kind of port, or if
    the stack has the stored choice `closed-ports`.
    """
    is_routed = bool(routed_services(owner, services)) or _runs_with_route(owner, commit)
    was_routed = is_routed or owner.state.follows[owner.stack].has_closed_ports or has_had_route(owner)
    closes = is_chosen(owner.state, CLOSED_PORTS, owner.stack)
    closes |= not ports.was_deployed(owner) and bool(private_ports(owner, services))
    listed = []
    for spec in services:
        view = service_view(compact_json(spec))
        kept = []
        omitted = []
        for raw, port in zip(spec.get("EndpointSpec", {}).pop("Ports", ()), view.ports, strict=True):
            is_database = database_listener(view, port.target_port)
            is_asked_for = needs_grant(port) and not (is_routed or (closes and is_database))
            if not (was_routed or is_database) or is_asked_for or is_approved(owner, view.name, port):
                kept.append(raw)
            else:
                omitted.append(port)
        if kept:
            spec["EndpointSpec"]["Ports"] = kept
        if omitted:
            listed.append(f"{view.name} ({_numbers(omitted)})")
    return [f"`ports` without a grant are not published: {', '.join(listed)}"] if listed else []


def first_notes(owner: Owner, services: list[Json]) -> list[str]:
    """Return the advice for a new stack without a route."""
    return [] if owner.own_services or routed_services(owner, services) else [_route_advice(owner.stack)]


def _runs_with_route(owner: Owner, commit: str) -> bool:
    """Return whether this commit is running now, and the stack has a route.

    The commit's ports are then still left out, so that their missing grants do not keep an admin from
    removing the route.
    """
    is_running = status.running_commit(owner.state, owner.state.follows[owner.stack]) == commit
    return is_running and any(service.view.routes for service in owner.own_services)


def _numbers(omitted: list[Port]) -> str:
    numbers = list(dict.fromkeys(str(port.published_port or port.target_port) for port in omitted))
    return first_few(numbers, MAX_LISTED)


def _route_advice(stack: str) -> str:
    return f"the stack has no route; add one with 'swarmpy stack follow --route SERVICE=HOST {stack}'"


class UnroutedObstacles(Obstacles):
    """The obstacles of a stack without a route, for whose ports a route is the remedy."""

    def remedy(self, needs: list[Need]) -> str:
        """Return the advice to add a route, and the command for the other grants."""
        sentences = [super().remedy(needs)]
        if any(need.grant.kind in PORT_KINDS for need in needs):
            sentences.insert(0, f"With a route, such ports are left out, but {_route_advice(self._stack)}")
        return ". ".join(filter(None, sentences))
