"""The desired configuration of a node's HTTP proxy."""

import hashlib
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from swarmpy.model.labels.routes import ANY_HOST, AUTO, OFF, Route, Settings

CANARY_SUFFIX = ".canary"
"""Ends the name of the backend for a route's canary tasks."""
NO_REQUESTS, ALL_REQUESTS = -1, 101
"""Values of a canary's share: no requests at all, or all of them. Unlike 0 and 100, they also apply to
previews and to sticky clients.
"""
SELF_CHECK_PREFIX = "swarmpy-"
"""Begins the HTTP-01 tokens of the leader's self-check, which need no announcement."""
AUTH_TIMEOUT = 30
"""Seconds for which the service of a `forward-auth` may send nothing before the request fails."""
TRANSFER_STALL = 30.0
"""Seconds without progress after which an upload or a download no longer keeps its task running."""
STREAM_GRACE = 2.0
"""Seconds for which a response without a length may go on once its route has no task. It may be a page that
is being generated, or a stream that never ends.
"""


@dataclass(frozen=True, slots=True, order=True)
class Server:
    """A task that takes new requests."""

    task_id: str
    address: str
    port: int
    version: str = ""
    """See `Endpoint.version`."""


@dataclass(frozen=True, slots=True)
class CanaryServers:
    """The ready tasks of a route's canary, which is named by its spec version, and their share."""

    version: int
    percent: int
    servers: tuple[Server, ...] = ()


@dataclass(frozen=True, slots=True)
class Backend:
    """A route and its tasks. `name` is the route's; see `route_name`."""

    name: str
    service: str
    route: Route
    servers: tuple[Server, ...] = ()
    canary: CanaryServers | None = None
    versions: tuple[str, ...] = ()
    """The versions whose pages get their own assets, if there are several. One may have no server yet."""
    standby: tuple[Server, ...] = ()
    """Replaced tasks, which get only the requests for their version's assets."""
    held_until: float = 0.0
    """Until when, on the event loop's clock, new requests wait for a service behind the route; or 0."""
    error_page: bytes = b""
    maintenance_page: bytes = b""
    """The content of the route's own pages. Where one is empty, the proxy's is shown."""
    private_files: tuple[str, ...] = ()
    """See `ServiceEntry.private_files`."""
    cookie_key: str = field(default="", repr=False)
    """See `ServiceEntry.cookie_key`."""
    authenticator: str = ""
    """The name of the backend in `ProxyConfig.authenticators` that its `forward-auth` asks, or "" if there is
    none.
    """
    is_authenticator: bool = False
    identity_headers: frozenset[str] = frozenset()
    """The headers that no client may send to the service; see `labels.forward_auth.identity_headers`."""
    aliases: tuple[Route, ...] = ()
    """The service's later routes that share the backend; see `by_backend`."""

    @property
    def routes(self) -> tuple[Route, ...]:
        """All routes that lead to it."""
        return (self.route, *self.aliases)

    @property
    def pools(self) -> dict[str, tuple[Server, ...]]:
        """The servers of each version, by the name under which the proxy knows that version's backend."""
        canary = {self.name + CANARY_SUFFIX: self.canary.servers} if self.canary else {}
        return {self.name: self.servers, **canary}

    @property
    def pools_with_standby(self) -> dict[str, tuple[Server, ...]]:
        """Like `pools`, but including the standby servers."""
        return self.pools | {self.name: self.servers + self.standby}

    @property
    def share(self) -> int:
        """The canary's percentage, or NO_REQUESTS or ALL_REQUESTS if a version has no server."""
        if self.canary is None or not self.canary.servers:
            return NO_REQUESTS
        return self.canary.percent if self.servers or not self.canary.percent else ALL_REQUESTS


@lru_cache(maxsize=20_000)
def route_name(service: str, route: Route) -> str:
    """Return SERVICE:HASH, where the hash stands for the route's host and path."""
    return f"{service}:{hashlib.blake2b(route.address.encode(), digest_size=6).hexdigest()}"


def by_backend(routes: Iterable[Route]) -> list[list[Route]]:
    """Group a service's routes, in their order, by the backend that they share.

    Routes share one if they differ only in their host, its certificate and the host that they redirect to.
    """
    groups: dict[Route, list[Route]] = {}
    for route in routes:
        groups.setdefault(_backend_options(route), []).append(route)
    return list(groups.values())


@lru_cache(maxsize=20_000)
def _backend_options(route: Route) -> Route:
    """Return what a backend's rules depend on. HAProxy has one queue and one realm for each backend."""
    if route.max_requests or route.basic_auth or route.host == ANY_HOST:
        return route
    return route._replace(
        host="wildcard" if route.host.startswith("*") else "exact",
        tls=OFF if route.tls == OFF else AUTO,
        secret="",
        redirect=route.redirect and "any",
        after="",
    )


def changed_backends(old: Iterable[Backend], new: Iterable[Backend]) -> tuple[list[Backend], list[Backend]]:
    """Return the backends that only `old` has, and those that only `new` has. A changed one is in both."""
    gone = {one.name: one for one in old}
    added = []
    for backend in new:
        known = gone.get(backend.name)
        if known is backend or known == backend:
            del gone[backend.name]
        else:
            added.append(backend)
    return list(gone.values()), added


@dataclass(frozen=True, slots=True)
class Certificates:
    """What the proxy needs for TLS. It is kept in memory and tmpfs only."""

    pems: Mapping[str, bytes] = field(default_factory=dict, repr=False)
    """By a route's host, which may be a wildcard: the certificate chain and its private key, as PEM."""
    acme_thumbprint: str = ""
    """The ACME account key's thumbprint (base64url). With it, the proxy answers HTTP-01 challenges."""


@dataclass(frozen=True, slots=True)
class ProxyConfig:
    """The desired state of a node's proxy."""

    settings: Settings
    backends: tuple[Backend, ...]
    certificates: Certificates | None = None
    """None while they are unknown, as after a restart of the daemon. The proxy then keeps those it has."""
    draining: bool = False
    """Whether the node tells load balancers to send their requests elsewhere."""
    lost: frozenset[str] = frozenset()
    """The addresses of the tasks on nodes that this one no longer reaches."""
    cut_off: bool = False
    """Whether the node tells load balancers to send their requests elsewhere, because it is cut off from
    something that its tasks need.
    """
    refusing: bool = False
    """Whether it refuses connections, so that clients try another node."""
    acme_tokens: frozenset[str] | None = None
    """The cluster's HTTP-01 tokens. None if the leader does not announce them, so that any token may be the
    cluster's.
    """
    authenticators: tuple[Backend, ...] = ()
    """The backends of the services that `forward-auth` asks. No host leads to them."""

    @property
    def all_backends(self) -> tuple[Backend, ...]:
        """Every backend that has tasks as its servers."""
        return self.backends + self.authenticators

    @property
    def refused_ports(self) -> frozenset[int]:
        """The ports on which connections are refused."""
        if not self.refusing:
            return frozenset()
        return frozenset((self.settings.http_port, self.settings.https_port))
