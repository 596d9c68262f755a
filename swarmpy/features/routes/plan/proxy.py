"""Derivation of a node's proxy configuration from the ingress network's table."""

from collections.abc import Iterable, Iterator, Mapping, Set
from dataclasses import replace

from swarmpy.model.labels.forward_auth import identity_headers
from swarmpy.model.labels.routes import LABEL, OFF, Route, Settings, routes_of
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry
from swarmpy.model.routes import (
    AUTH_TIMEOUT,
    Backend,
    CanaryServers,
    Certificates,
    ProxyConfig,
    Server,
    by_backend,
    route_name,
)

type BackendCache = dict[tuple[ServiceEntry, tuple[Endpoint, ...], frozenset[str]], tuple[Backend, ...]]
"""The last table's backends, by the inputs that they depend on. Most backends are the same in the next table,
and reusing the objects makes them quick to compare.
"""


def proxy_config(
    table: NetworkTable,
    certificates: Certificates | None,
    node_id: str = "",
    lost_peers: frozenset[str] = frozenset(),
    cache: BackendCache | None = None,
) -> ProxyConfig:
    """Return a node's configuration for a table that has `routing`. `lost_peers` are underlay addresses.

    Requests go to the tasks' own addresses: a pooled connection to a VIP would stay on a draining task.
    """
    assert table.routing is not None, "the table must have routes"
    endpoints: dict[str, list[Endpoint]] = {}
    for endpoint in table.endpoints:
        endpoints.setdefault(endpoint.service_id, []).append(endpoint)
    cache = {} if cache is None else cache
    known = cache.copy()
    cache.clear()
    backends: list[Backend] = []
    for service in table.services:
        inputs = service, tuple(endpoints.get(service.id, ())), lost_peers
        found = cache[inputs] = known.get(inputs) or _backends(*inputs)
        backends += found
    settings = Settings(*(getattr(table.routing, field) for field in Settings._fields))
    lost = {one.addresses[0] for one in table.endpoints if one.vtep in lost_peers and one.addresses}
    draining = node_id in table.routing.draining
    asked = tuple(_authenticators(backends, table, endpoints))
    return ProxyConfig(
        settings, tuple(backends), certificates, draining, frozenset(lost), authenticators=asked
    )


def _authenticators(
    backends: Iterable[Backend], table: NetworkTable, endpoints: Mapping[str, list[Endpoint]]
) -> Iterator[Backend]:
    """Yield a backend for each combination of service, scheme, port and hold timeout that a route's
    `forward-auth` uses.
    """
    asking = {one.authenticator: one.route for one in backends if one.authenticator}
    ids = {service.name: service.id for service in table.services} if asking else {}
    for name, asker in asking.items():
        service = name.rpartition(":")[0]
        route = _auth_route(asker)
        serving = [one for one in endpoints.get(ids.get(service, "-"), ()) if one.serving]
        yield Backend(name, service, route, tuple(_servers(route, serving)), is_authenticator=True)


def _auth_route(asker: Route) -> Route:
    """Return the options for the requests to the service of a route's `forward-auth`."""
    auth = asker.forward_auth
    assert auth is not None
    return Route(
        f"{auth.scheme}_{auth.port}_{asker.hold_timeout}",  # names the backend; no route can have this host
        port=auth.port,
        tls=OFF,
        protocol=auth.scheme,
        idle_timeout=AUTH_TIMEOUT,
        hold_timeout=asker.hold_timeout,
        dotfiles=True,
    )


def _backends(
    service: ServiceEntry, endpoints: tuple[Endpoint, ...], lost_peers: frozenset[str]
) -> tuple[Backend, ...]:
    text = service.limited_routes or service.full_routes or service.routes
    if not text:
        return ()
    stable = [one for one in endpoints if one.serving and not one.canary]
    canaries = [one for one in endpoints if one.canary]
    versioned = [one for one in endpoints if one.version]
    pages = dict(service.pages)
    found = []
    routes = routes_of({LABEL: text})
    identities = identity_headers(one.forward_auth for one in routes if one.forward_auth)
    groups = by_backend(
        one._replace(eject=False) if one.address in service.no_ejection else one for one in routes
    )
    for route, *aliases in sorted(groups, key=lambda group: (group[0].host, group[0].path)):
        canary = None
        if service.canary and not route.redirect:
            canary = CanaryServers(
                service.canary.version, service.canary.percent, tuple(_servers(route, canaries))
            )
        asked = dict(service.authenticators).get(route.forward_auth.service) if route.forward_auth else None
        plain = Backend(
            route_name(service.name, route),
            service.name,
            route,
            tuple(_servers(route, stable)),
            canary,
            error_page=pages.get(route.error_page, b""),
            maintenance_page=pages.get(route.maintenance_page or route.error_page, b""),
            private_files=service.private_files,
            aliases=tuple(aliases),
            cookie_key=service.cookie_key,
            authenticator=route_name(asked, _auth_route(route)) if asked else "",
            identity_headers=identities,
        )
        found.append(_with_versions(plain, versioned, lost_peers))
    return tuple(found)


def _with_versions(backend: Backend, endpoints: list[Endpoint], lost_peers: Set[str]) -> Backend:
    """Return the backend with its tasks' versions and its standby servers.

    A sticky route gets neither, because its cookie would keep all of a client's requests on a standby task.
    """
    if not endpoints or backend.route.sticky or not backend.servers:
        return backend
    standby = (one for one in endpoints if one.standby and one.vtep not in lost_peers)
    versions = tuple(sorted({one.version for one in endpoints}))
    return replace(backend, versions=versions, standby=tuple(_servers(backend.route, standby)))


def _servers(route: Route, endpoints: Iterable[Endpoint]) -> Iterator[Server]:
    if route.redirect:
        return
    for endpoint in endpoints:
        port = dict(endpoint.route_ports).get(route.port, route.port)
        if port and endpoint.addresses:
            yield Server(endpoint.id, endpoint.addresses[0], port, endpoint.version)
