"""Finds the service that a route's `forward-auth` names.

A name means the service of the route's own stack. If the stack has no such service, the name is taken as the
full name of another stack's service. The stack then needs a grant, because the service's answers reach the
route's visitors and tasks.
"""

from collections.abc import Iterable, Iterator, Mapping

from swarmpy.model.grants import Grant
from swarmpy.model.labels import FORWARD_AUTH_LABEL, NAMESPACE_LABEL
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Service
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.lookup.grants import granted_to
from swarmpy.state.cluster_state import ClusterState


def own_name(stack: str, name: str, services: Iterable[str]) -> str:
    """Return the one of a stack's `services` that a URL's host names, or ""."""
    known = {one.lower(): one for one in services}
    return known.get(f"{stack.lower()}_{name}") or known.get(name, "")


def authenticator(state: ClusterState, stack: str, name: str) -> Service | None:
    """Return the service that a URL's host names in a route of `stack`, which is "" outside any stack.

    A service that the proxies can reach is preferred, so that no other service affects the ingress network's
    table.
    """
    if not stack:
        return state.service_named(name)
    named = filter(None, map(state.service_named, (f"{stack}_{name}", name)))
    found = [one for one in named if _stack_of(one) == stack]
    if granted := _granted(state, stack, name):
        found.append(granted)
    return max(found, key=lambda service: service.view.is_proxied, default=None)


def _stack_of(service: Service) -> str:
    return service.view.labels.get(NAMESPACE_LABEL, "")


def _granted(state: ClusterState, stack: str, name: str) -> Service | None:
    service = state.service_named(name)
    if service is None or _stack_of(service) == stack:
        return None
    needed = Grant("forward-auth", service.name)
    return service if any(grant.covers(needed) for grant in granted_to(state, stack)) else None


def asked(
    state: ClusterState, stack: str, routes: Iterable[Route], services: Iterable[str]
) -> dict[str, str]:
    """Return the stack's `services` that are the forward-auth service of one of its `routes`, or of another
    stack's route.

    The result maps each service's name to the address of one such route.
    """
    services = list(services)
    found = {}
    for other in state.services:
        if "forward-auth" in other.requested.spec and _stack_of(other) != stack:
            for route in other.requested.view.routes:
                auth = route.forward_auth
                service = authenticator(state, _stack_of(other), auth.service) if auth else None
                if service is not None and service.name in services:
                    found[service.name] = route.address
    for route in routes:
        if route.forward_auth and (name := own_name(stack, route.forward_auth.service, services)):
            found[name] = route.address
    return found


def removal_warnings(state: ClusterState, removed: Service) -> Iterator[str]:
    """Yield a warning for each other service whose routes ask this one. `state` precedes the removal."""
    for other in state.services:
        if other.id == removed.id or "forward-auth" not in other.requested.spec:
            continue
        for route in other.requested.view.routes:
            auth = route.forward_auth
            if auth and authenticator(state, _stack_of(other), auth.service) is removed:
                yield (
                    f"route {route.address} asks service {removed.name} about each request, and now answers "
                    f"503: deploy that service again, or {other_service(other, route)}"
                )
                break


def other_service(service: Service, route: Route) -> str:
    """Return the advice on how to give a route another forward-auth service."""
    command = (
        f"swarmpy service update --route-add '{route.address},forward-auth=URL HEADER...' {service.name}"
    )
    return f"name another with: {command}"


def obstacle(
    state: ClusterState, stack: str, route: Route, planned: Mapping[str, ServiceSpec] | None = None
) -> str:
    """Return why the proxies cannot ask the service of a route's `forward-auth`, with the remedy, or "".

    `planned` has the specs that a deployment is about to give the stack's services, by name.
    """
    if route.forward_auth is None:
        return ""
    name = route.forward_auth.service
    planned = planned or {}
    spec = planned.get(own_name(stack, name, planned))
    if spec is None and (service := authenticator(state, stack, name)):
        spec = service.requested.view
    subject = f"the forward-auth of route {route.address} names the service {name}"
    if spec is None and not stack:
        return f"{subject}, which does not exist: create it, or use a full name from 'swarmpy service ls'"
    if spec is None:
        return (
            f"{subject}, which stack {stack} does not have: add it, or use the full name of another stack's "
            f"service, and have an admin run 'swarmpy grant add {stack} forward-auth=FULL_NAME'"
        )
    if spec.is_job:
        return f"{subject}, which is a job: name one that keeps running"
    if not spec.is_proxied:
        return (
            f"{subject}, which the proxies cannot reach, because it has no route: run 'swarmpy service "
            f"update --label-add {FORWARD_AUTH_LABEL}=true {spec.name}', which restarts it"
        )
    return ""
