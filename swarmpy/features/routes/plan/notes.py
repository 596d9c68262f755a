"""What `explain` says about routes: which tasks answer, with which certificate, and what keeps a route from
serving.
"""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.features.routes.plan.certificate_status import certificate_status
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks.readiness import reported_wait
from swarmpy.plan.allocator.ports import route_ports
from swarmpy.plan.http_routes.outages import serving_ports
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.lookup.routes import cluster_routes, cluster_settings, is_waiting
from swarmpy.plan.network import host_conflicts
from swarmpy.state.cluster_state import ClusterState


def route_notes(now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield a note for each of the service's routes, and then those that concern all of them."""
    in_effect = {route for owner, route in cluster_routes(state) if owner.id == service.id}
    ports = serving_ports(state, service)
    for route in service.view.routes:
        conflict = "is not in effect, because an older service has its address or another tls for its host"
        if is_waiting(state, service, route):
            conflict = f"takes effect once it is removed from service {route.after}"
        status = conflict
        if route in in_effect:
            status = route_status(now, state, service, route, ports[route.port])
        yield f"route {cluster_settings(state).url(route)} {status}"
    yield from host_conflicts.messages(
        host_conflicts.route_conflicts(host_conflicts.hosts_of(state), route_ports(state))
    )


def route_status(now: int, state: ClusterState, service: Service, route: Route, ports: list[int]) -> str:
    """Return what a request to the route meets, as the rest of a sentence that begins with the route.

    `ports` are those of `serving_ports`.
    """
    parts = [_answer(state, service, route, ports)]
    if route.allow:
        parts.append(f"clients outside {', '.join(route.allow)} get 403")
    if route.deny:
        parts.append(f"clients in {', '.join(route.deny)} get 403")
    if route.max_requests:
        parts.append(f"each node limits a task's requests in progress to {route.max_requests}")
    if route.basic_auth:
        parts.append("it asks for a password")
    if route.forward_auth:
        stack = service.view.labels.get(NAMESPACE_LABEL, "")
        problem = forward_auth.obstacle(state, stack, route)
        asks = f"it asks service {route.forward_auth.service} about each request"
        parts.append(f"every request gets 503, because {problem}" if problem else asks)
    return "; ".join([*parts, *_certificate(now, state, service, route)])


def _answer(state: ClusterState, service: Service, route: Route, ports: list[int]) -> str:
    if route.redirect:
        return f"redirects to {route.redirect}"
    if route.maintenance:
        return "answers 503 with the maintenance page, until it is given maintenance=false"
    if not ports:
        waits = sorted({wait for task in state.tasks_of(service.id) if (wait := reported_wait(task))})
        holds = route.hold_timeout and not service.view.is_scaled_to_zero
        delay = f" after holding a request for {route.hold_timeout} s" if holds else ""
        cause = f" ({waits[0]})" if waits else ""
        return f"answers 503{delay}, because no task of service {service.name} is ready for it{cause}"
    tasks = f"{len(ports)} {'task' if len(ports) == 1 else 'tasks'}"
    return f"leads to port {' or '.join(map(str, sorted(set(ports))))} of {tasks} of service {service.name}"


def _certificate(now: int, state: ClusterState, service: Service, route: Route) -> Iterator[str]:
    status = certificate_status(now, state, service, route)
    if status.not_after:
        verb = "is valid until" if status.not_after > now else "expired at"
        yield f"its certificate {verb} {_time(status.not_after)}"
    elif status.state != "off":
        yield "HTTPS fails until it has a certificate"
    if status.error:
        retry = f" (next attempt at {_time(status.next_attempt)})" if status.next_attempt else ""
        yield f"{'it was not renewed: ' if status.state == 'renewal-failed' else ''}{status.error}{retry}"
    elif status.state == "pending":
        yield "one is being issued"


def _time(nanoseconds: int) -> str:
    return f"{datetime.fromtimestamp(nanoseconds // SECOND, UTC):%Y-%m-%dT%H:%M:%SZ}"
