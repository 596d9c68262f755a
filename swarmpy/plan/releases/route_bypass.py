"""Finds the published ports through which a visitor gets around a route's restrictions."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.model.labels.routes import NOT_HTTP, Route
from swarmpy.model.objects import Service
from swarmpy.model.specs import Port, ServiceSpec
from swarmpy.plan.access.fields import port_grant
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
from swarmpy.state.cluster_state import ClusterState


def bypassed_route(spec: ServiceSpec, port: Port, default_port: int = 0) -> Route | None:
    """Return a protected route that leads to the same container port. If only the image knows the route's
    port, it may be any.
    """
    if port.protocol.lower() not in ("", "tcp"):
        return None
    for route in spec.routes:
        is_target = (route.port or default_port) in (0, port.target_port)
        if is_target and route.is_protected and not route.redirect:
            return route
    return None


def _open_ports(state: ClusterState, service: Service) -> Iterator[tuple[str, str]]:
    """Yield a description and a fix for each such port, unless it has a `host_ip` or a grant."""
    for port in service.view.ports:
        route = bypassed_route(service.view, port)
        if route is None or port.host_ip or (not route.port and port.target_port in NOT_HTTP):
            continue
        if not Owner(state, stack_of(service)).has_grant(port_grant(port)):
            number = port.published_port or port.target_port
            yield (
                f"port {number} is open to everyone, and bypasses the protection of route {route.address}",
                f"run 'swarmpy service update --publish-rm {port.target_port} {service.name}'",
            )


def warnings(state: ClusterState, old: Service | None, new: Service) -> list[str]:
    """Return a warning for each port that begins to bypass a route with this change."""
    known = list(_open_ports(state, old)) if old else []
    return [f"{detail}: {fix}" for detail, fix in _open_ports(state, new) if (detail, fix) not in known]


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each service with such a port."""
    for service in facts.state.services:
        if found := next(_open_ports(facts.state, service), None):
            yield of_service("route-bypass", service, "A port bypasses its route", *found)
