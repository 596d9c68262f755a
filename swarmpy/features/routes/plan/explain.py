"""`explain` for a URL."""

from dataclasses import replace

from swarmpy.features.routes.plan.lookup import route_for
from swarmpy.features.routes.plan.notes import route_status
from swarmpy.model.errors import NotFound
from swarmpy.plan.diagnostics.explain import explain_service, with_outage
from swarmpy.plan.explanation import Explanation
from swarmpy.plan.http_routes.outages import serving_ports
from swarmpy.plan.lookup.routes import cluster_settings
from swarmpy.plan.rules import Rules
from swarmpy.state.cluster_state import ClusterState


def explain_route(now: int, state: ClusterState, reference: str, rules: Rules) -> Explanation | None:
    """Explain what a request to this URL meets, with the tasks of the route's service. Raises NotFound."""
    if (found := route_for(state, reference)) is None:
        if "://" in reference:
            raise NotFound(f"no route serves {reference}: see 'swarmpy route ls'")
        return None
    service, route = found
    url = cluster_settings(state).url(route)
    of_service = explain_service(now, state, service, rules.notes)
    others = (note for note in of_service.notes if not note.startswith(f"route {url} "))
    ports = serving_ports(state, service)[route.port]
    of_route = replace(
        of_service,
        kind="route",
        name=url,
        summary=route_status(now, state, service, route, ports),
        nodes=of_service.nodes if of_service.smallest_change else (),
        notes=(f"service {service.name}: {of_service.summary}", *others),
    )
    return with_outage(state, service, of_route) if route.needs_tasks and not ports else of_route
