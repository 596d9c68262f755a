"""The routes that the cluster serves, derived from the services' labels."""

from contextlib import suppress
from typing import NamedTuple

from swarmpy.model.errors import AlreadyExists
from swarmpy.model.labels.routes import Route, Settings, parse_settings
from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState


class ServiceRoute(NamedTuple):
    """A route and the service that it leads to."""

    service: Service
    route: Route


def cluster_routes(state: ClusterState) -> list[ServiceRoute]:
    """Return the routes in effect, sorted by host and path.

    Admission refuses conflicts, but an older version stored labels unchecked. The oldest service then wins.
    No service has the dashboard's host, not even after an automatic rollback to a spec that names it.
    """
    dashboard = cluster_settings(state).dashboard_route if state.has_dashboard else None
    found: dict[str, ServiceRoute] = {}
    tls: dict[str, str] = {}
    for service in sorted(state.services.rows.values(), key=lambda one: (one.created_at, one.id)):
        for route in service.view.routes:
            if is_waiting(state, service, route) or (dashboard and route.host == dashboard.host):
                continue
            if tls.setdefault(route.host, route.tls_text) == route.tls_text:
                found.setdefault(route.address, ServiceRoute(service, route))
    return sorted(found.values(), key=lambda one: (one.route.host, one.route.path))


def is_waiting(state: ClusterState, service: Service, route: Route) -> bool:
    """Return whether the service that the route's `after` names still has its address."""
    holder = state.service_named(route.after) if route.after else None
    if holder is None or holder.id == service.id:
        return False
    return any(one.address == route.address for one in holder.view.routes)


def taken(address: str, holder: str) -> AlreadyExists:
    """Return the error for a route that another service has."""
    return AlreadyExists(
        f"route {address} already leads to service {holder}: use another host or path. To move it without "
        f"failed requests, add it here with the option after={holder}, and then remove it there"
    )


def cluster_settings(state: ClusterState) -> Settings:
    """Return the route settings. Invalid ones, which an older version may have stored, count as absent."""
    with suppress(ValueError):
        return parse_settings(state.cluster.view.labels if state.cluster else {})
    return Settings()
