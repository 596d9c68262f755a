"""Routes as the API shows them."""

from swarmpy.api import render
from swarmpy.features.routes.plan.certificate_status import certificate_status
from swarmpy.plan.http_routes.outages import serving_ports
from swarmpy.plan.lookup.routes import ServiceRoute, cluster_routes, cluster_settings
from swarmpy.state.cluster_state import ClusterState


def routes(now: int, state: ClusterState) -> list[render.Json]:
    """Return all routes, sorted by host and path. `now` is the wall clock in ns."""
    found = cluster_routes(state)
    services = {service.id: service for service, _ in found}
    ports = {key: serving_ports(state, one) for key, one in services.items()}
    desired = {key: render.service_status(state, one)["DesiredTasks"] for key, one in services.items()}
    return [
        _route(now, state, item, len(ports[item.service.id][item.route.port]), desired[item.service.id])
        for item in found
    ]


def _route(now: int, state: ClusterState, item: ServiceRoute, serving: int, desired: int) -> render.Json:
    service, route = item
    status = certificate_status(now, state, service, route)
    return {
        "url": cluster_settings(state).url(route),
        "host": route.host,
        "path": route.path,
        "service": {"id": service.id, "name": service.name},
        "tasks": {"serving": serving, "desired": desired},
        "unserved": route.needs_tasks and not serving,
        "certificate": {
            "tls": route.tls_text,
            "state": status.state,
            "not_after": render.timestamp(status.not_after) if status.not_after else None,
            "error": status.error,
            "next_attempt": render.timestamp(status.next_attempt) if status.next_attempt else None,
        },
    }
