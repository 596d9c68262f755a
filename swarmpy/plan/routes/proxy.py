"""Derivation of a node's proxy configuration from the ingress network's table."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Iterator

from swarmpy.model.labels.routes import LABEL, Route, Settings, routes_of
from swarmpy.model.network.tables import Endpoint, NetworkTable
from swarmpy.model.routes import Backend, Certificates, ProxyConfig, Server


def proxy_config(table: NetworkTable, certificates: Certificates | None) -> ProxyConfig:
    """Return the configuration for a table that has `routing`.

    Requests go to the tasks' own addresses: a pooled connection to a VIP would stay on a draining task.
    """
    assert table.routing is not None, "the table must have routes"
    serving: dict[str, list[Endpoint]] = {}
    for endpoint in table.endpoints:
        if endpoint.serving:
            serving.setdefault(endpoint.service_id, []).append(endpoint)
    backends = (
        Backend(
            backend_name(service.name, route), service.name, route,
            tuple(_servers(route, serving.get(service.id, ()))),
        )
        for service in table.services if service.routes
        for route in routes_of({LABEL: service.routes})
    )  # fmt: skip
    settings = Settings(*(getattr(table.routing, field) for field in Settings._fields))
    return ProxyConfig(settings, tuple(backends), certificates)


def backend_name(service: str, route: Route) -> str:
    """Return SERVICE:HASH, where the hash stands for the route's host and path."""
    return f"{service}:{hashlib.blake2b(route.address.encode(), digest_size=6).hexdigest()}"


def _servers(route: Route, endpoints: Iterable[Endpoint]) -> Iterator[Server]:
    for endpoint in () if route.redirect else endpoints:
        port = dict(endpoint.route_ports).get(route.port, route.port)
        if port and endpoint.addresses:
            yield Server(endpoint.id, endpoint.addresses[0], port)
