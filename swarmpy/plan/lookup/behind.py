"""Which services are behind a route: those that a routed service requires, directly or not.

The requirements are the labels for Compose's `depends_on` and `links`. They count only within one stack, so
that no stack changes how another is updated. A job can be behind a route, and so can a routed service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable

from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState


def serves_routes(service: Service) -> bool:
    """Return whether a route leads to the service's tasks. The proxies answer a redirect themselves."""
    return any(not route.redirect for route in service.view.routes)


def services_behind(state: ClusterState, routed: Service) -> list[Service]:
    """Return the services behind the routes of `routed`, sorted by name."""

    def required(service: Service) -> Iterable[Service]:
        return filter(None, map(state.service_named, dependencies.required(service.view.labels)))

    return _reachable(routed, required) if serves_routes(routed) else []


def routed_in_front(state: ClusterState, service: Service) -> list[Service]:
    """Return the routed services that `service` is behind, sorted by name."""
    dependents = _reachable(service, lambda other: state.services_requiring(other.name))
    return list(filter(serves_routes, dependents))


def affects_routes(state: ClusterState, service: Service) -> bool:
    """Return whether the service has a route, or is behind one of its stack."""
    if service.view.routes:
        return True
    return NAMESPACE_LABEL in service.view.labels and bool(routed_in_front(state, service))


def _reachable(start: Service, neighbours: Callable[[Service], Iterable[Service]]) -> list[Service]:
    stack = start.view.labels.get(NAMESPACE_LABEL)
    seen = {start.id}
    queue = [start]
    for service in queue:
        for other in neighbours(service):
            if other.id not in seen and other.view.labels.get(NAMESPACE_LABEL) == stack:
                seen.add(other.id)
                queue.append(other)
    return sorted(queue[1:], key=lambda service: service.name)
