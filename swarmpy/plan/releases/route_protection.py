"""Describes the protection that a site loses through a change of routes.

No message contains a client's address, a user name or a password hash.
"""

import ipaddress
from collections.abc import Iterable, Iterator, Sequence

from msgspec.structs import replace

from swarmpy.model.commands import AnyCommand
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.forward_auth import ForwardAuth, spelling
from swarmpy.model.labels.routes import NOT_HTTP, OFF, Route, serving
from swarmpy.model.objects import Service
from swarmpy.model.specs import Port, ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.lookup.grants import granted_to, port_grant
from swarmpy.plan.releases import history, specs
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def amend(_now: int, state: ClusterState, _command: AnyCommand, admitted: Admitted) -> Admitted:
    """Add the warnings to the result of any command that changes a service."""
    changes, result = admitted
    warnings = [text for old, new in changed_services(state, changes) for text in of_service(state, old, new)]
    if not warnings:
        return admitted
    return changes, replace(result, warnings=(*result.warnings, *warnings))


def changed_services(
    state: ClusterState, changes: Iterable[Change]
) -> Iterator[tuple[Service | None, Service]]:
    """Yield each service that the changes store, as it is requested before and after them."""
    items = (change.item for change in changes if isinstance(change, Put))
    for new in {item.id: item for item in items if isinstance(item, Service)}.values():
        old = state.services.get(new.id)
        yield old.requested if old else None, new.requested


def of_service(state: ClusterState, old: Service | None, new: Service) -> list[str]:
    """Describe each route that has less protection than in `state`, which precedes the change."""
    before = old.view.routes if old else ()
    if (old is not None and old.spec is new.spec) or before == new.view.routes:
        return []
    others = (route for one in state.services if one.id != new.id for route in one.view.routes)
    return list(loosened(before, new.view.routes, [*_released(state, history.stack_of(new)), *others]))


def _released(state: ClusterState, stack: str) -> Iterator[Route]:
    """Yield the stack's routes from before its running release.

    That release may remove a route in one step and add it again in a later one.
    """
    ended = [one for one in history.releases_of(state, stack) if one.state != "running"]
    for release in ended[-1:]:
        for kept in history.specs_of(state, release).values():
            yield from service_view(specs.text_of(kept)).routes


def loosened(before: Sequence[Route], after: Sequence[Route], elsewhere: Iterable[Route]) -> Iterator[str]:
    """Describe each route that is less protected `after` a change than `before` it.

    Routes are compared by the requests that they serve. The service may have taken over one of the routes
    `elsewhere`.
    """
    served = [route for route in before if not route.redirect]
    moved = {route.address: route for route in elsewhere if not route.redirect}
    unchanged = set(before).intersection(after)
    for address, route in {one.address: one for one in (*before, *after) if one not in unchanged}.items():
        new = serving(after, route)
        if new is None or new.redirect:
            continue
        old = serving(served, route)
        if old is None or old.address != address:
            old = moved.get(address, old)
        if old is not None:
            losses = [*access_losses(old, new).values(), *_other_losses(old, new)]
        elif served and all(access_losses(one, new) for one in served):
            losses = ["the service's other routes admit fewer clients"]
        else:
            continue
        if losses:
            yield f"route {address} is less protected: {', '.join(losses)}"


def access_losses(old: Route, new: Route) -> dict[str, str]:
    """Return how `new` admits more clients than `old`, by option."""
    losses = {}
    if old.basic_auth and not new.basic_auth:
        losses["basic-auth"] = "basic-auth is dropped"
    elif old.basic_auth and _users(new) - _users(old):
        losses["basic-auth"] = "basic-auth has a new user"
    if old.forward_auth and (loss := _forward_auth_loss(old.forward_auth, new.forward_auth)):
        losses["forward-auth"] = loss
    if old.allow and not new.allow:
        losses["allow"] = "allow is dropped"
    elif old.allow and not _covers(old.allow, new.allow):
        losses["allow"] = "allow is wider"
    if not _covers(new.deny, old.deny):
        losses["deny"] = "deny is narrower" if new.deny else "deny is dropped"
    return losses


def _forward_auth_loss(old: ForwardAuth, new: ForwardAuth | None) -> str:
    if new is None:
        return "forward-auth is dropped"
    if old._replace(headers=()) != new._replace(headers=()):
        return "forward-auth has another URL"
    if set(map(spelling, old.headers)) - set(map(spelling, new.headers)):
        return "forward-auth names fewer headers, so clients can set the others"
    return ""


def bypassed_route(spec: ServiceSpec, port: Port, default_port: int = 0) -> Route | None:
    """Return a protected route that leads to the same container port as `port`, and that `port` thus
    bypasses.

    A route whose port only the image knows may lead to any port.
    """
    if port.protocol.lower() not in ("", "tcp"):
        return None
    for route in spec.routes:
        is_target = (route.port or default_port) in (0, port.target_port)
        if is_target and route.is_protected and not route.redirect:
            return route
    return None


def exposed_route(state: ClusterState, spec: ServiceSpec, port: Port) -> Route | None:
    """Return the protected route that the port bypasses, unless the port has a `host_ip` or a grant."""
    route = bypassed_route(spec, port)
    if route is None or port.host_ip or (not route.port and port.target_port in NOT_HTTP):
        return None
    grants = granted_to(state, spec.labels.get(NAMESPACE_LABEL, ""))
    return None if any(grant.covers(port_grant(port)) for grant in grants) else route


def without_bypasses(state: ClusterState, service: Service, text: str) -> str:
    """Return an earlier spec of a service without the ports that are closed now and would bypass a protected
    route.
    """
    view = service_view(text)
    open_now = {(port.published_port, port.target_port) for port in service.view.ports if not port.host_ip}
    closed = {
        index
        for index, port in enumerate(view.ports)
        if (port.published_port, port.target_port) not in open_now and exposed_route(state, view, port)
    }
    if not closed:
        return text
    spec = parse_spec(text)
    ports = spec["EndpointSpec"]["Ports"]
    spec["EndpointSpec"]["Ports"] = [port for index, port in enumerate(ports) if index not in closed]
    return compact_json(spec)


def _other_losses(old: Route, new: Route) -> Iterator[str]:
    if old.tls != OFF and new.tls == OFF:
        yield "tls is off"
    elif old.tls != OFF and old.https_redirect and not new.https_redirect:
        yield "https-redirect is off"
    if old.path == new.path and set(old.match) - set(new.match):
        yield "match is changed" if new.match else "match is dropped"
    if new.dotfiles and not old.dotfiles:
        yield "dotfiles is on"
    if new.hsts < old.hsts:
        yield "hsts is shorter" if new.hsts else "hsts is dropped"
    if old.protocol == "https" and new.protocol != "https":
        yield "protocol=https is dropped"
    if old.rate_limit and not new.rate_limit:
        yield "rate-limit is dropped"
    elif old.rate_limit and new.rate_limit and _rate(new.rate_limit) > _rate(old.rate_limit):
        yield "rate-limit is higher"
    if old.max_requests and not new.max_requests:
        yield "max-requests is dropped"


def _users(route: Route) -> set[str]:
    return {entry.partition(":")[0] for entry in route.basic_auth}


def _rate(limit: tuple[int, int]) -> float:
    return limit[0] / limit[1]


def _covers(outer: Sequence[str], inner: Sequence[str]) -> bool:
    """Return whether the networks `outer` together contain all of `inner`."""
    return _merged(outer) == _merged([*outer, *inner])


def _merged(texts: Sequence[str]) -> list[object]:
    networks = list(map(ipaddress.ip_network, texts))
    return [
        *ipaddress.collapse_addresses(one for one in networks if isinstance(one, ipaddress.IPv4Network)),
        *ipaddress.collapse_addresses(one for one in networks if isinstance(one, ipaddress.IPv6Network)),
    ]
