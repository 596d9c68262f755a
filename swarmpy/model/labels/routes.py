"""HTTP routes: parsers for the values of `--route`, its service label, and the cluster's route settings.

Every value that reaches the proxy's configuration is matched against a list of allowed characters here.
"""

import re
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Annotated, Any, NamedTuple
lazy from ipaddress import ip_network

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.forward_auth import ForwardAuth
from swarmpy.model.labels.forward_auth import parse as parse_forward_auth
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration
from swarmpy.model.text import without_passwords
from swarmpy.model.text_cache import text_cache

LABEL = ROUTES_LABEL
"""Service label: routes separated by semicolons or line breaks."""
AUTO, INTERNAL, OFF, SECRET = "auto", "internal", "off", "secret"
"""Values of `Route.tls`."""
MATCH = "match"
PREFIX, ANY_CASE, BELOW = "prefix", "any-case", "below"
"""Values of `Route.match`."""
MAX_ROUTES = 2000
"""Routes per service: 1,000 hosts, each with a redirect or a second path."""
MAX_LIST = 100
"""Values of an option that can be repeated."""
MAX_REQUESTS = 10_000
NONE = "none"
DEFAULT_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT = 300, 24 * 3600
DEFAULT_HOLD_TIMEOUT, MAX_HOLD_TIMEOUT = 30, 300
ANY_HOST = "*"
"""The host of a catch-all route."""
HEALTH_PATH = "/.well-known/swarmpy/health"
"""Where every node's proxy answers load balancers."""
_DAY = 24 * 3600
_PERIODS = {"s": 1, "m": 60, "h": 3600}
_EXAMPLE = "shop.example.com/api or host=shop.example.com,port=8080"
_DNS_LABEL = r"[a-z0-9](?:[a-z0-9-]{0,61}[a-z0-9])?"
_HOST = rf"(?:\*\.)?(?:{_DNS_LABEL}\.)*{_DNS_LABEL}"
_PATH = r"(?:/[A-Za-z0-9._~@:+-]+)*"
_HEALTH = r"/(?:[A-Za-z0-9._~@:+/-]|%[0-9A-Fa-f]{2})*(?:\?(?:[A-Za-z0-9._~@:+/=&-]|%[0-9A-Fa-f]{2})+)?"
_SECRET_NAME = r"[A-Za-z0-9][A-Za-z0-9._-]{0,63}"  # noqa: S105  a pattern for names
# The proxy computes the hash for every request, so the cost is limited.
_PASSWORD_HASH = r"\$[56]\$[./A-Za-z0-9]{1,16}\$[./A-Za-z0-9]{43,86}|\$2[aby]\$0[4-8]\$[./A-Za-z0-9]{53}"  # noqa: S105  a pattern
NOT_HTTP = frozenset(
    {21, 22, 25, 53, 110, 143, 465, 587, 993, 995, 1883, 2222, 3306, 5432, 5672, 6379, 27017}
)
"""The usual ports of SSH, mail, databases and brokers. A route uses such a port only if the route
names it.
"""


def _quoted(text: str) -> str:
    return ascii(without_passwords(text)[:60])


def parse_host(text: str) -> str:
    """Parse and normalize a host name. Raises ValueError."""
    host = text.lower().removesuffix(".")
    if not text.isascii():
        raise ValueError(f"host {_quoted(text)} is not ASCII: use its Punycode form, which begins with xn--")
    if len(host) > 253 or not re.fullmatch(_HOST, host) or (host.startswith("*") and host.count(".") < 2):
        raise ValueError(
            f"{_quoted(text)} is not a host name: use one such as shop.example.com or *.example.com, "
            "without a scheme or port"
        )
    if host.rpartition(".")[2].isdigit():
        raise ValueError(f"{host} is an IP address: use a host name, or publish a port instead")
    return host


def _path(text: str) -> str:
    path = text.removesuffix("/")
    if len(path) > 200 or not re.fullmatch(_PATH, path) or {".", ".."} & set(path.split("/")):
        raise ValueError(
            f"{_quoted(text)} is not a path prefix: use one such as /api/v1, with up to 200 letters, digits "
            "and . _ ~ @ : + -; it matches everything below it, so it needs no wildcard"
        )
    return path or "/"


def _health(text: str) -> str:
    if len(text) > 200 or not re.fullmatch(_HEALTH, text):
        raise ValueError(
            f"{_quoted(text)} is not a request path: use one such as /up or /health/?full=1, with up to 200 "
            "letters, digits and . _ ~ @ : + -, and %XX for any other character"
        )
    return text


def parse_port(text: str) -> int:
    """Parse a TCP port. Raises ValueError."""
    if not re.fullmatch(r"[0-9]{1,5}", text) or not 0 < int(text) < 2**16:
        raise ValueError(f"{_quoted(text)} is not a port: use a number from 1 to 65535")
    return int(text)


def _network(text: str) -> str:
    try:
        if re.fullmatch(r"[0-9A-Fa-f.:/]{1,50}", text):
            return str(ip_network(text))
    except ValueError:
        pass
    raise ValueError(f"{_quoted(text)} is not an address or network: use one such as 192.0.2.0/24")


def parse_networks(text: str) -> tuple[str, ...]:
    """Parse addresses or networks separated by commas. Raises ValueError."""
    if text.count(",") >= MAX_LIST:
        raise ValueError(f"there are more than {MAX_LIST} networks: use fewer, larger ones")
    return tuple(_network(item.strip()) for item in text.split(","))


def _tls(text: str) -> str:
    if text not in (AUTO, INTERNAL, OFF) and not re.fullmatch(f"{SECRET}:{_SECRET_NAME}", text):
        raise ValueError(f"{_quoted(text)} is not valid: use auto, internal, off or secret:NAME")
    return text


def _switch(text: str) -> bool:
    if text not in ("true", "false"):
        raise ValueError(f"{_quoted(text)} is not valid: use true or false")
    return text == "true"


def _protocol(text: str) -> str:
    if text not in ("http", "https", "h2c"):
        raise ValueError(f"{_quoted(text)} is not valid: use http, https, or h2c for gRPC")
    return text


def _match(text: str) -> str:
    if text not in (PREFIX, ANY_CASE, BELOW):
        raise ValueError(f"{_quoted(text)} is not valid: use {PREFIX}, {ANY_CASE}, {BELOW} or {NONE}")
    return text


def _idle_timeout(text: str) -> int:
    try:
        seconds = parse_duration(text) // NANOSECONDS["s"]
    except ValueError:
        seconds = 0
    if not 1 <= seconds <= MAX_IDLE_TIMEOUT:
        raise ValueError(f"{_quoted(text)} is not valid: use a duration from 1s to 24h")
    return seconds


def _hold_timeout(text: str) -> int:
    try:
        seconds, rest = divmod(parse_duration(text), NANOSECONDS["s"])
    except ValueError:
        seconds = -1
        rest = 0
    if rest or not 0 <= seconds <= MAX_HOLD_TIMEOUT:
        raise ValueError(f"{_quoted(text)} is not valid: use whole seconds from 1s to 5m, or 0 not to wait")
    return seconds


def _hsts(text: str) -> int:
    if text in ("true", "false"):
        return 365 * _DAY if text == "true" else 0
    match = re.fullmatch(r"([1-9][0-9]{0,8})([smhd])", text)
    seconds = int(match[1]) * _PERIODS.get(match[2], _DAY) if match else 0
    if not 0 < seconds <= 730 * _DAY:
        raise ValueError(
            f"{_quoted(text)} is not valid: use true for a year, or a time such as 30d, up to 730d"
        )
    return seconds


def _rate_limit(text: str) -> tuple[int, int]:
    if (match := re.fullmatch(r"([1-9][0-9]{0,5})/([smh])", text)) is None:
        raise ValueError(f"{_quoted(text)} is not valid: use 1 to 999999 requests per s, m or h, as in 600/m")
    return int(match[1]), _PERIODS[match[2]]


def _max_requests(text: str) -> int:
    if text == NONE:
        return 0
    if not re.fullmatch(r"[1-9][0-9]{0,4}", text) or int(text) > MAX_REQUESTS:
        raise ValueError(
            f"{_quoted(text)} is not valid: use a number from 1 to {MAX_REQUESTS}, or {NONE} for no limit"
        )
    return int(text)


def _service_name(text: str) -> str:
    if not re.fullmatch(_SECRET_NAME, text):
        raise ValueError(f"{_quoted(text)} is not valid: use the full name of a service, such as shop_web")
    return text


def _page(text: str) -> str:
    if text == NONE:
        return ""
    path = "/" + text.removeprefix("/")  # as with the target of a config
    if len(path) > 200 or not re.fullmatch(_PATH, path) or {".", ".."} & set(path.split("/")):
        raise ValueError(
            f"{_quoted(text)} is not valid: use the file's path in the container, such as /srv/503.html"
        )
    return path


def _user(text: str) -> str:
    if not re.fullmatch(rf"[A-Za-z0-9._@-]{{1,64}}:(?:{_PASSWORD_HASH})", text):
        raise ValueError(
            "use USER:HASH, with a hash from 'openssl passwd -6', or from 'htpasswd -nB' with a cost of at "
            "most 8; quote it in a shell, and write $$ for $ in a stack file"
        )
    return text


def _route_host(text: str) -> str:
    return text if text == ANY_HOST else parse_host(text)


def _plain_text(value: object) -> str:
    return str(value).lower() if isinstance(value, bool) else str(value)


def _seconds_text(seconds: int) -> str:
    return f"{seconds}s"


def _hsts_text(seconds: int) -> str:
    return f"{seconds}s" if seconds % _DAY else f"{seconds // _DAY}d"


def _rate_text(limit: tuple[int, int]) -> str:
    return f"{limit[0]}/{next(unit for unit, seconds in _PERIODS.items() if seconds == limit[1])}"


class Option(NamedTuple):
    """Declares a field of `Route` as a route option. The option of a tuple field can be repeated, and that of
    a bool field is a switch.
    """

    parse: Callable[[str], Any]
    """Reads one value. Raises ValueError."""
    format: Callable[[Any], str] = _plain_text
    editable: bool = False
    """See EDITABLE."""
    lift: str = ""
    """See RESTRICTIONS."""
    protects: bool = False
    """See PROTECTIONS."""


class Route(NamedTuple):
    """Sends the requests for `host` whose path begins with the segments of `path` to a service."""

    host: Annotated[str, Option(_route_host)]
    """In lower case. `*.example.com` matches exactly one more label. ANY_HOST matches every host that has no
    route of its own.
    """
    path: Annotated[str, Option(_path)] = "/"
    port: Annotated[int, Option(parse_port)] = 0
    """The tasks' port, or 0 for the only one that their image exposes."""
    tls: Annotated[str, Option(_tls)] = AUTO
    secret: str = ""
    """With `tls` SECRET, the name of the secret that holds the certificate chain and its key."""
    https_redirect: Annotated[bool, Option(_switch)] = True
    strip_path: Annotated[bool, Option(_switch)] = False
    redirect: Annotated[str, Option(parse_host)] = ""
    """A host to redirect to, instead of sending requests to the tasks."""
    protocol: Annotated[str, Option(_protocol)] = "http"
    """What the tasks speak: "http" (HTTP/1.1), "https" or "h2c" (HTTP/2 without TLS, as for gRPC)."""
    sticky: Annotated[bool, Option(_switch)] = False
    maintenance: Annotated[bool, Option(_switch, editable=True)] = False
    idle_timeout: Annotated[int, Option(_idle_timeout, _seconds_text)] = DEFAULT_IDLE_TIMEOUT
    """Seconds without data after which a request fails. A WebSocket gets at least an hour."""
    allow: Annotated[tuple[str, ...], Option(_network, lift="all", protects=True)] = ()
    """The client networks (CIDR) that are served; empty for all."""
    basic_auth: Annotated[tuple[str, ...], Option(_user, lift=NONE, protects=True)] = ()
    """USER:HASH entries."""
    health: Annotated[str, Option(_health)] = ""
    """The path, with any query, at which a task is asked whether it is ready. It is sent as it is."""
    hold_timeout: Annotated[int, Option(_hold_timeout, _seconds_text)] = DEFAULT_HOLD_TIMEOUT
    """Seconds for which a request waits while the route has no task."""
    compress: Annotated[bool, Option(_switch)] = False
    hsts: Annotated[int, Option(_hsts, _hsts_text)] = 0
    """The max-age of Strict-Transport-Security in seconds, or 0 for no such header."""
    rate_limit: Annotated[tuple[int, int] | None, Option(_rate_limit, _rate_text, lift=NONE)] = None
    """The requests that one client may send to each node, and in how many seconds."""
    eject: Annotated[bool, Option(_switch)] = True
    """Whether a task that fails while its siblings work stops getting requests, and may be replaced."""
    max_requests: Annotated[int, Option(_max_requests, editable=True)] = 0
    """The requests that each node may have in progress with one task, or 0 for any number."""
    deny: Annotated[tuple[str, ...], Option(_network, lift=NONE, protects=True)] = ()
    """The client networks (CIDR) that are refused, even if `allow` includes them."""
    after: Annotated[str, Option(_service_name)] = ""
    """The name of another service that may have a route with the same address. This route takes effect once
    that service gives the address up.
    """
    error_page: Annotated[str, Option(_page, editable=True)] = ""
    """The path in the service's containers of the HTML file for the proxy's own 502, 503 and 504."""
    maintenance_page: Annotated[str, Option(_page, editable=True)] = ""
    """The same for `maintenance`, which otherwise shows the `error_page`."""
    dotfiles: Annotated[bool, Option(_switch, editable=True)] = False
    """Whether tasks get the requests for `.git`, `.env` and `.env.*` directly below `path`."""
    forward_auth: Annotated[ForwardAuth | None, Option(parse_forward_auth, lift=NONE, protects=True)] = None
    """The service that decides on each request."""
    match: Annotated[tuple[str, ...], Option(_match, lift=NONE, protects=True)] = ()
    """How `path` matches a request. If it is empty, the path matches by whole segments, in the same case.

    The option decides which requests a protection applies to, so a route keeps it as it keeps a protection. A
    route with another path does not inherit it.
    """

    def covers(self, path: str) -> bool:
        """Return whether the route matches the requests below `path`."""
        own = self.path.rstrip("/") + ("" if PREFIX in self.match else "/")
        if ANY_CASE in self.match:
            return f"{path}/".lower().startswith(own.lower())
        return f"{path}/".startswith(own)

    def takes(self, path: str) -> bool:
        """Return whether the route matches a request for exactly `path`. With `match=below`, it does not
        match its own path.
        """
        is_left = BELOW in self.match and self.path != "/" and len(path) == len(self.path)
        return self.covers(path) and not is_left

    @property
    def pages(self) -> tuple[str, ...]:
        """The paths of the pages that it names."""
        return tuple(filter(None, (self.error_page, self.maintenance_page)))

    @property
    def needs_tasks(self) -> bool:
        """Whether tasks answer its requests, and not the proxy itself."""
        return not (self.redirect or self.maintenance)

    @property
    def is_protected(self) -> bool:
        """Whether some clients are refused."""
        return any(getattr(self, key.replace("-", "_")) for key in PROTECTIONS if key != MATCH)

    @property
    def is_private(self) -> bool:
        """Whether only chosen clients are served, so that no shared cache may keep a response."""
        return self._replace(deny=()).is_protected

    @property
    def is_https_only(self) -> bool:
        """Whether tasks get no request that came over plain HTTP."""
        return self.tls != OFF and self.https_redirect

    @property
    def address(self) -> str:
        """HOST[/PATH], which is unique in the cluster."""
        return self.host + self.path.rstrip("/")

    @property
    def tls_text(self) -> str:
        """The value of the `tls` option."""
        return f"{SECRET}:{self.secret}" if self.secret else self.tls

    def port_error(self, exposed: Sequence[int]) -> str:
        """Return why the route's port is unclear for an image that exposes these TCP ports, or ""."""
        if self.port or self.redirect or len(exposed) == 1:
            return ""
        found = f"several ({', '.join(map(str, exposed))})" if exposed else "none"
        return (
            f"route {self.address} names no port, and the image exposes {found}: add the port that the "
            f"service listens on, as in {self.address},port={likely_port(exposed) or 8080}"
        )


class Settings(NamedTuple):
    """The cluster's route settings."""

    http_port: int = 80
    https_port: int = 443
    trusted_proxies: tuple[str, ...] = ()
    """Networks (CIDR) whose X-Forwarded headers are believed."""
    proxy_protocol: tuple[str, ...] = ()
    """Networks (CIDR) whose connections begin with a PROXY protocol header."""
    trusted_hops: int = 1
    """Which address in a trusted X-Forwarded-For is the client's, counted from the end."""
    max_header_size: int = 64 * 1024
    """Bytes of a request's or a response's headers."""
    forwarded_host: bool = False
    """Whether tasks get a trusted proxy's X-Forwarded-Host, instead of one with the request's Host."""
    dashboard: str = ""
    """The dashboard's address as a route, or "" while it is off."""

    @property
    def dashboard_route(self) -> Route | None:
        """The dashboard's host, with its `tls` and `allow`."""
        return parse(self.dashboard)[0] if self.dashboard else None

    def origin(self, host: str, *, secure: bool) -> str:
        """Return SCHEME://HOST, with the port unless it is the usual one."""
        scheme, port, usual = ("https", self.https_port, 443) if secure else ("http", self.http_port, 80)
        return f"{scheme}://{host}{'' if port == usual else f':{port:d}'}"

    def url(self, route: Route) -> str:
        """Return the URL of a route."""
        return self.origin(route.host, secure=route.tls != OFF) + route.path.rstrip("/")


def best_host(name: str, hosts: Container[str]) -> str:
    """Return the one of the routes' `hosts` that serves a name, or ""."""
    return next((host for host in (name, f"*.{name.partition('.')[2]}", ANY_HOST) if host in hosts), "")


def serving(routes: Sequence[Route], wanted: Route) -> Route | None:
    """Return the route among `routes` that gets the requests for the address of `wanted`."""
    host = best_host(wanted.host, {route.host for route in routes})
    matching = (one for one in routes if one.host == host and one.covers(wanted.path))
    return max(matching, key=lambda route: (len(route.path), route.path == wanted.path), default=None)


_OPTIONS: dict[str, Option] = {
    name.replace("_", "-"): annotation.__metadata__[0]
    for name, annotation in Route.__annotations__.items()
    if hasattr(annotation, "__metadata__")
}
_DEFAULTS = {name.replace("_", "-"): value for name, value in Route._field_defaults.items()}
OPTIONS = tuple(_OPTIONS)
REPEATABLE = tuple(key for key, value in _DEFAULTS.items() if value == ())
SWITCHES = tuple(key for key, value in _DEFAULTS.items() if isinstance(value, bool))
RESTRICTIONS = {key: option.lift for key, option in sorted(_OPTIONS.items()) if option.lift}
"""The options that a route keeps when a flag gives the route again without them. Each maps to the value that
lifts it.
"""
PROTECTIONS = tuple(key for key in RESTRICTIONS if _OPTIONS[key].protects)
"""The restrictions that refuse clients, and MATCH. A stack's route also keeps them when a file omits them."""
EDITABLE = (*(key for key, option in _OPTIONS.items() if option.editable), *RESTRICTIONS)
"""The options that, given without any other, change an existing route instead of replacing it."""


def reset_text(key: str) -> str:
    """Return the value that gives one of the EDITABLE options its default."""
    if key in SWITCHES:
        return _plain_text(_DEFAULTS[key])
    return RESTRICTIONS.get(key, NONE)


@text_cache
def parse_route(text: str) -> Route:
    """Parse `HOST[/PATH][,KEY=VALUE...]` or `KEY=VALUE[,...]`. Raises ValueError."""
    return from_options(split_options(text))


def split_options(text: str) -> list[tuple[str, str]]:
    """Return the (key, value) pairs that one route's text names, with its host. Raises ValueError."""
    fields = [field.strip() for field in text.split(",")]
    if "://" in fields[0] and not fields[0].startswith("forward-auth="):
        raise ValueError(f"{_quoted(fields[0])} has a scheme: omit it, and add tls=off for plain HTTP")
    if "=" not in fields[0]:
        host, slash, path = fields[0].partition("/")
        fields[:1] = [f"host={host}", *([f"path=/{path}"] if slash else [])]
    return [(key.strip(), value.strip()) for key, _, value in (f.partition("=") for f in fields)]


def from_options(options: Iterable[tuple[str, str]]) -> Route:
    """Build a route from (key, value) pairs. Raises ValueError."""
    values: dict[str, Any] = {}
    for key, text in options:
        if key not in _OPTIONS:
            raise ValueError(f"{_quoted(key)} is not a route option: use {', '.join(_OPTIONS)}")
        name = key.replace("-", "_")
        if RESTRICTIONS.get(key) == text:
            values.pop(name, None)
            continue
        try:
            value = _OPTIONS[key].parse(text)
        except ValueError as error:
            raise ValueError(str(error) if key in ("host", "path") else f"{key}: {error}") from None
        if key in REPEATABLE:
            value = (*values.get(name, ()), value)
            if len(value) > MAX_LIST:
                raise ValueError(f"{key} is given more than {MAX_LIST} times: use fewer")
        elif name in values:
            raise ValueError(f"{key} is given twice: keep one, and separate routes with semicolons")
        values[name] = value
    if "host" not in values:
        raise ValueError(f"the host is missing: write a route such as {_EXAMPLE}")
    is_catch_all = values["host"] == ANY_HOST
    values["tls"], _, values["secret"] = values.get("tls", OFF if is_catch_all else AUTO).partition(":")
    route = Route(**values)
    if route.redirect == route.host or route.redirect.startswith("*"):
        raise ValueError(f"cannot redirect {route.host} to {route.redirect}: name one other host")
    if is_catch_all and route.tls in (AUTO, INTERNAL):
        raise ValueError("no certificate can be issued for the host *: use tls=off or tls=secret:NAME")
    return route


def lifted(text: str) -> list[str]:
    """Return the restrictions that one route's valid text lifts."""
    options = split_options(text)
    return [key for key, value in RESTRICTIONS.items() if (key, value) in options]


def lifts_of(labels: Mapping[str, str]) -> dict[str, list[str]]:
    """Return by address the restrictions that the routes in a service's labels lift."""
    texts = split_routes(labels.get(LABEL, ""))
    return {route.address: lifted(text) for route, text in zip(routes_of(labels), texts, strict=False)}


def inherit(route: Route, old: Route | None, lifts: Container[str] = ()) -> Route:
    """Return `route` with each restriction of `old` that it neither sets itself nor names in `lifts`. The
    `deny` networks of both routes are combined.
    """
    if old is None:
        return route
    if old.path != route.path:
        old = old._replace(match=())
    if "deny" not in lifts:
        route = route._replace(deny=tuple(dict.fromkeys(old.deny + route.deny)))
    names = (key.replace("-", "_") for key in RESTRICTIONS if key not in lifts)
    return route._replace(**{name: getattr(route, name) or getattr(old, name) for name in names})


def edit(route: Route, text: str) -> Route | None:
    """Return `route` changed by the options in a valid `text`. Return None if the text has no options, or has
    one that is not EDITABLE.
    """
    named = {key for key, _ in split_options(text)} - {"host", "path"}
    if not named or not named.issubset(EDITABLE):
        return None
    given = inherit(parse_route(text), route, lifted(text))
    fields = (key.replace("-", "_") for key in named)
    return route._replace(**{name: getattr(given, name) for name in fields})


def split_routes(text: str) -> list[str]:
    """Return the text of each route in the label's value."""
    return [part for part in re.split(r"[;\n]", text) if part.strip()]


@text_cache
def parse(text: str) -> tuple[Route, ...]:
    """Parse the label's value. Raises ValueError."""
    parts = split_routes(text)
    if not 0 < len(parts) <= MAX_ROUTES:
        raise ValueError(f"a service can have 1 to {MAX_ROUTES} routes, such as {_EXAMPLE}")
    routes = tuple(map(parse_route, parts))
    addresses: set[str] = set()
    hosts: dict[str, Route] = {}
    for route in routes:
        if route.address in addresses:
            raise ValueError(f"route {route.address} is given twice: keep one")
        addresses.add(route.address)
        if hosts.setdefault(route.host, route).tls_text != route.tls_text:
            raise ValueError(f"the routes of {route.host} differ in tls: a host has one certificate")
    return routes


def routes_of(labels: Mapping[str, str]) -> tuple[Route, ...]:
    """Return the routes in a service's labels. An invalid value, which an older version may have stored,
    counts as none.
    """
    try:
        return parse(labels[LABEL]) if LABEL in labels else ()
    except ValueError:
        return ()


def options_of(route: Route) -> list[tuple[str, str]]:
    """Return the (key, value) pairs that differ from the defaults, apart from the host and path."""
    options: list[tuple[str, str]] = []
    for key in OPTIONS[2:]:
        name = key.replace("-", "_")
        value = route.tls_text if key == "tls" else getattr(route, name)
        if key in REPEATABLE:
            options += ((key, item) for item in value)
        elif value != _DEFAULTS[key]:
            options.append((key, _OPTIONS[key].format(value)))
    return options


def format_routes(routes: Iterable[Route], lifts: Mapping[str, Iterable[str]] | None = None) -> str:
    """Return the label's value for `routes`. `lifts` has, by address, the restrictions to write as lifted."""
    if not lifts:
        return "; ".join(map(_format_route, routes))
    return "; ".join(_format_route(route, *lifts.get(route.address, ())) for route in routes)


@lru_cache(maxsize=20_000)
def _format_route(route: Route, *lifts: str) -> str:
    options = [(key, RESTRICTIONS[key]) for key in lifts]
    return ",".join([route.address, *map("=".join, options + options_of(route))])


def _hops(text: str) -> int:
    if not re.fullmatch(r"[1-9]", text):
        raise ValueError(f"{_quoted(text)} is not valid: use the number of proxies before the nodes, 1 to 9")
    return int(text)


def _header_size(text: str) -> int:
    match = re.fullmatch(r"([0-9]{1,3})k(?:i?b)?", text.lower(), re.ASCII)
    if match is None or not 16 <= int(match[1]) <= 256:
        raise ValueError(f"{_quoted(text)} is not valid: use a size from 16k to 256k")
    return int(match[1]) * 1024


def _dashboard(text: str) -> str:
    route = parse_route(text)
    plain = Route(route.host, tls=route.tls, allow=route.allow)
    if route != plain or route.tls not in (AUTO, INTERNAL) or route.host.startswith("*"):
        raise ValueError(
            f"{_quoted(text)} is not valid: use one host without a path, such as ops.example.com; the only "
            "options are tls=internal and allow=NETWORK"
        )
    return format_routes([route])


SETTINGS: dict[str, Callable[[str], Any]] = {
    "route-http-port": parse_port,
    "route-https-port": parse_port,
    "route-trusted-proxies": parse_networks,
    "route-proxy-protocol": parse_networks,
    "route-trusted-hops": _hops,
    "route-max-header-size": _header_size,
    "route-forwarded-host": _switch,
    "dashboard": _dashboard,
}
"""Parsers of the cluster's labels `io.swarmpy.NAME`, in the order of the fields of `Settings`."""


def parse_settings(labels: Mapping[str, str]) -> Settings:
    """Parse the route settings in the cluster's labels. Raises ValueError."""
    values: dict[str, Any] = {}
    for field, (name, parser) in zip(Settings._fields, SETTINGS.items(), strict=True):
        if (text := labels.get(f"io.swarmpy.{name}")) is not None:
            try:
                values[field] = parser(text)
            except ValueError as error:
                raise ValueError(f"invalid io.swarmpy.{name} (--{name}): {error}") from None
    settings = Settings(**values)
    if settings.http_port == settings.https_port:
        raise ValueError(f"routes cannot use port {settings.http_port} for both HTTP and HTTPS: change one")
    return settings


def likely_port(ports: Iterable[int]) -> int:
    """Return the first of the ports that may serve HTTP, or 0."""
    return next((port for port in ports if port not in NOT_HTTP), 0)
