"""Finds the published ports through which a visitor gets around a route's restrictions."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.commands import AnyCommand
from swarmpy.model.objects import Service
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.route_protection import changed_services, exposed_route
from swarmpy.state.cluster_state import ClusterState


def _open_ports(state: ClusterState, service: Service) -> Iterator[tuple[str, str]]:
    """Yield a description and a fix for each such port, unless it has a `host_ip` or a grant."""
    for port in service.view.ports:
        if route := exposed_route(state, service.view, port):
            number = port.published_port or port.target_port
            yield (
                f"port {number} is open to everyone, and bypasses the protection of route {route.address}",
                f"run 'swarmpy service update --publish-rm {port.target_port} {service.name}'",
            )


def amend(_now: int, state: ClusterState, _command: AnyCommand, admitted: Admitted) -> Admitted:
    """Warn of each port that begins to bypass a route with this command."""
    changes, result = admitted
    warnings: list[str] = []
    for old, new in changed_services(state, changes):
        known = list(_open_ports(state, old)) if old else []
        warnings += (": ".join(found) for found in _open_ports(state, new) if found not in known)
    if not warnings:
        return admitted
    return changes, replace(result, warnings=(*result.warnings, *warnings))


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each service with such a port."""
    for service in facts.state.services:
        if found := next(_open_ports(facts.state, service), None):
            yield of_service("route-bypass", service, "A port bypasses its route", *found)
