"""Rendering of HAProxy's configuration files. Pure.

One frontend finds a request's backend in a map, by the longest prefix of HOST/PATH/. Each route has a
backend, which applies its options, and during a canary release a second one. Text is never escaped: `word`
refuses whatever could need that.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from swarmpy.model.labels.routes import AUTO, DEFAULT_IDLE_TIMEOUT, MAX_IDLE_TIMEOUT, OFF, Route, Settings
from swarmpy.model.routes import ALL_REQUESTS, CANARY_SUFFIX, Backend, ProxyConfig, Server
from swarmpy.model.streams.traffic import LATENCY_BOUNDS_MS
from swarmpy.ports.routes import ProxyError

MAIN_FILE, SHARES_FILE, WORKER_SOCKET = "haproxy.cfg", "shares.map", "run/worker.sock"
NO_ROUTE, LATENCY_TABLE, ACCESS_RING = "no-route", "latency", "access"
TURNS_TABLE = "turns"
PREVIEW = "swarmpy-canary"
"""The name of the header and of the cookie that choose a version."""
MIN_TUNNEL_TIMEOUT = 3600
"""Seconds for which a WebSocket may be idle, unless the route allows more."""
_WORD = re.compile(r"[A-Za-z0-9._~@:+*/$-]+")
_PAGE = "<!doctype html><title>{0}</title><h1>{0}</h1><p>{1}</p>"
_MAINTENANCE = _PAGE.format("Down for maintenance", "Please try again in a few minutes.")
_NOT_FOUND = _PAGE.format("Not found", "No service has a route for this address.")
_TLS = "{ ssl_fc } or { so_name -m str tls }"
_SECURE = "{ var(txn.scheme) -m str https }"

_CONNECTION_POOL = "pool-max-conn -1 pool-purge-delay 5s"
"""HAProxy's defaults. Version 2.6 omits them in `add server`, and then opens a connection per request."""

_HANDOVER_RULES = (
    " http-request set-var(txn.route) str(handover) if { stopping }",
    " http-request allow if { var(txn.route) -m found }",
)
"""After a reload, the old worker gets one more request on each idle connection. Its routes and servers can no
longer be changed, so it passes those requests to the new worker.
"""


@dataclass(frozen=True, slots=True)
class Rendered:
    """The files by name. `generation` changes with more than the servers and shares, which needs a reload."""

    files: Mapping[str, str]
    generation: str


def word(text: str) -> str:
    """Return `text` if it is a single word to HAProxy. Raises ProxyError."""
    if not _WORD.fullmatch(text):
        raise ProxyError(f"cannot configure the proxy: unexpected characters in {text[:60]!r}")
    return text


def _words(texts: Iterable[str]) -> str:
    return " ".join(map(word, texts))


def server_name(server: Server) -> str:
    """Return TASKID.PORT."""
    return f"{word(server.task_id)}.{server.port:d}"


def server_arguments(backend: Backend, server: Server) -> str:
    """Return what follows a server's name, in the file and in `add server`."""
    protocol = " proto h2" if backend.route.protocol == "h2c" else ""
    return f"{word(server.address)}:{server.port:d} {_CONNECTION_POOL}{protocol}"


def render(
    config: ProxyConfig, directory: str, certificates: Mapping[str, str], thumbprint: str, *, ipv6: bool
) -> Rendered:
    """Render the files for `directory`. `certificates` has each host's file, named for its content."""
    routes = [backend.route for backend in config.backends]
    files = {
        "routes.map": _route_map(config.backends),
        "latency.map": "".join(f"0:{bound} {bucket}\n" for bucket, bound in enumerate(LATENCY_BOUNDS_MS)),
        "acme.list": "".join(sorted({f"{word(one.host)}\n" for one in routes if one.tls == AUTO})),
        "certificates.list": "".join(
            f"{word(path)} {word(host)}\n" for host, path in sorted(certificates.items())
        ),
    }
    lines = [
        *_preamble(word(directory), max((one.idle_timeout for one in routes), default=DEFAULT_IDLE_TIMEOUT)),
        *_listeners(config.settings, directory, ipv6=ipv6),
        *_HANDOVER_RULES,
        *_forwarded_headers(config.settings),
        *_dispatch(directory, thumbprint),
        *_choose_version([one for one in config.backends if one.canary], directory),
        " use_backend %[var(txn.route)]",
        f" default_backend {NO_ROUTE}",
        *_latency(directory),
        f"backend {TURNS_TABLE}",
        " stick-table type string len 128 size 1m store gpc0",
        *_handover_backend(directory),
        f"backend {NO_ROUTE}",
        f" http-request return status 404 content-type text/html string '{_NOT_FOUND}'",
        *(line for backend in config.backends for line in _backend(backend, config.settings)),
    ]
    structure = [*files.values(), *(line for line in lines if not line.startswith(" server "))]
    generation = hashlib.sha256("\n".join(structure).encode()).hexdigest()[:16]
    files[SHARES_FILE] = "".join(f"{word(name)} {share:d}\n" for name, share in shares(config).items())
    files[MAIN_FILE] = "\n".join(["global", f" description {generation}", *lines, ""])
    return Rendered(files, generation)


def shares(config: ProxyConfig) -> dict[str, int]:
    """Return the entries of SHARES_FILE."""
    return {backend.name: backend.share for backend in config.backends if backend.canary}


def _route_map(backends: Iterable[Backend]) -> str:
    """A host with any route has an entry for /, so that its other paths do not fall to a wildcard."""
    entries: dict[str, str] = {}
    for backend in backends:
        entries.setdefault(f"{backend.route.host}/", NO_ROUTE)
        entries[f"{backend.route.address}/"] = backend.name
    return "".join(f"{_words(entry)}\n" for entry in sorted(entries.items(), reverse=True))


def _preamble(directory: str, client_timeout: int) -> list[str]:
    return [
        f" stats socket {directory}/{WORKER_SOCKET} mode 600 level admin",
        " stats maxconn 64",
        " stats timeout 24d",  # for readers of the access log
        " fd-hard-limit 131072",
        " hard-stop-after 24h",  # a WebSocket keeps its worker alive after a reload
        " ssl-default-bind-options ssl-min-ver TLSv1.2",
        " ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20",
        " ssl-load-extra-files none",
        f"ring {ACCESS_RING}",
        " format raw",
        " maxlen 1024",
        " size 262144",
        "defaults",
        " mode http",
        " balance roundrobin",
        " option idle-close-on-response",  # otherwise a reload closes connections that are about to be used
        " option abortonclose",  # otherwise a request whose client has given up looks like a long poll
        " option redispatch 1",
        " retries 3",
        " retry-on conn-failure empty-response",
        " timeout connect 2s",
        " timeout http-request 30s",
        " timeout http-keep-alive 2m",
        " timeout client-fin 30s",
        f" timeout client {client_timeout:d}s",
        f" timeout server {DEFAULT_IDLE_TIMEOUT}s",
    ]


def _listeners(settings: Settings, directory: str, *, ipv6: bool) -> Iterator[str]:
    yield "frontend routes"
    tls = f"ssl crt-list {directory}/certificates.list strict-sni alpn h2,http/1.1"
    for port, options in ((settings.http_port, ""), (settings.https_port, f" {tls}")):
        # One line for both IP versions, because each line loads its own copy of the certificates.
        yield f" bind 0.0.0.0:{port:d}{f',:::{port:d} v6only' if ipv6 else ''}{options}"
    for name in ("plain", "tls"):
        yield f" bind unix@{directory}/run/{name}.sock accept-proxy name {name}"
    for network in settings.proxy_protocol:
        yield f" tcp-request connection expect-proxy layer4 if {{ src {word(network)} }}"
    yield f" log ring@{ACCESS_RING} local0"
    yield " option dontlognull"
    yield ' log-format "%[var(txn.start)] %[var(txn.client)] %HM %[var(txn.host)] %ST %B %Ta %b %s %HPO"'


def _forwarded_headers(settings: Settings) -> Iterator[str]:
    """Find the client's address and scheme, and replace whatever the request claims about them."""
    yield " http-request set-var(txn.start) date(0,ms)"
    yield " http-request set-var(txn.client) src"
    yield " http-request set-var(txn.scheme) str(http)"
    yield f" http-request set-var(txn.scheme) str(https) if {_TLS}"
    if settings.trusted_proxies:
        yield from (f" acl trusted src {word(network)}" for network in settings.trusted_proxies)
        yield " http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-1) if trusted"
        yield " acl forwarded_https req.hdr(x-forwarded-proto,-1) -i https"
        yield " http-request set-var(txn.scheme) str(https) if trusted forwarded_https"
    yield " http-request del-header x-forwarded- -m beg"
    yield " http-request del-header forwarded"
    yield " http-request add-header X-Forwarded-For %[var(txn.client)]"
    yield " http-request add-header X-Forwarded-Proto %[var(txn.scheme)]"
    yield " http-request add-header X-Forwarded-Host %[req.fhdr(host)]"
    yield " http-request set-header X-Real-IP %[var(txn.client)]"


def _dispatch(directory: str, thumbprint: str) -> Iterator[str]:
    """Choose the backend. The path is matched as a task may read it, so that no other spelling of it avoids
    a route's restrictions: decoded, without parameters or repeated slashes, and never with dot segments.
    """
    lookup = f"concat(,txn.path,/),map_beg({directory}/routes.map)"
    yield " http-request deny deny_status 400 unless { req.fhdr(host) -m reg '^[][A-Za-z0-9._:-]+$' }"
    yield " http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower"
    yield """ http-request set-var(txn.path) "path,url_dec,regsub(';[^/]*','',g),regsub('//+',/,g)\""""
    yield " http-request deny deny_status 400 unless { var(txn.path) -m beg / }"
    yield " http-request deny deny_status 400 if { var(txn.path) -m reg '/[.][.]?(/|$)' }"
    if thumbprint:
        yield (
            " http-request return status 200 content-type text/plain"
            f" lf-string %[path,field(-1,/)].{word(thumbprint)}"
            " if { path -m reg '^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$' }"
            f" {{ var(txn.host) -m str -f {directory}/acme.list }}"
        )
    yield f" http-request set-var(txn.route) var(txn.host),{lookup}"
    yield (
        f""" http-request set-var(txn.route) "var(txn.host),regsub('^[^.]+',*),{lookup}\""""
        " unless { var(txn.route) -m found }"
    )
    yield " http-request disable-l7-retry unless METH_GET"  # a task may have acted on anything else


def _choose_version(backends: Sequence[Backend], directory: str) -> Iterator[str]:
    """Set `txn.version` to "stable" or to the reason for using the canary, and switch to its backend.

    Requests are numbered, and each hundred is shuffled in another way: a regular pattern of turns would give
    the canary the same step of a client's regular pattern of requests every time.
    """
    if not backends:
        return
    choose, share = " http-request set-var(txn.version)", "var(txn.share) -m int"
    yield f" http-request set-var(txn.share) var(txn.route),map_str_int({directory}/{SHARES_FILE})"
    for backend in backends:
        if backend.canary and backend.route.sticky:
            cookie, this = _cookie(backend), f"{{ var(txn.route) -m str {word(backend.name)} }}"
            returning = f"{{ req.cook({cookie}-canary) -m str {backend.canary.version:d} }}"
            yield f"{choose} str(stable) if {this} {{ req.cook({cookie}) -m found }}"
            yield f"{choose} str(sticky) if {this} {returning} {{ {share} gt 0 }}"
    for source in ("cook", "hdr"):
        yield f"{choose} str(stable) if {{ req.{source}({PREVIEW}) -m str -i never }}"
        yield f"{choose} str(preview) if {{ {share} ge 0 }} {{ req.{source}({PREVIEW}) -m str -i always }}"
    yield " acl chosen var(txn.version) -m found"
    yield " acl canary var(txn.version) -m str sticky preview share"
    yield f"{choose} str(share) if {{ {share} eq {ALL_REQUESTS} }} !canary"
    yield f" http-request track-sc1 var(txn.route) table {TURNS_TABLE} if {{ {share} gt 0 }} !chosen"
    yield " http-request set-var(txn.turn) sc_inc_gpc0(1),sub(1) if { sc_tracked(1) }"
    rank = "var(txn.turn),div(100),add(txn.turn),mul(37),add(99),mod(100)"
    yield f"{choose} str(share) if {{ {rank},sub(txn.share) -m int lt 0 }}"
    yield f" http-request set-var(txn.route) var(txn.route),concat({CANARY_SUFFIX}) if canary"


def _latency(directory: str) -> Iterator[str]:
    """Count responses in a stick table, under the key BACKEND/BUCKET."""
    yield " http-response allow unless { var(txn.start) -m found }"
    bucket = f"map_int({directory}/latency.map,{len(LATENCY_BOUNDS_MS)})"  # the first range that matches
    yield f" http-response set-var(txn.bucket) date(0,ms),sub(txn.start),{bucket}"
    yield f" http-response track-sc0 be_name,concat(/,txn.bucket) table {LATENCY_TABLE}"
    yield f"backend {LATENCY_TABLE}"
    yield " stick-table type string len 128 size 1m store http_req_cnt"


def _handover_backend(directory: str) -> Iterator[str]:
    yield "backend handover"
    yield f" timeout server {MAX_IDLE_TIMEOUT}s"  # the new worker applies the route's
    yield " retry-on conn-failure"
    yield f" use-server tls if {_TLS}"
    yield " use-server plain if TRUE"
    for name in ("plain", "tls"):
        yield f" server {name} unix@{directory}/run/{name}.sock send-proxy-v2"


def _backend(backend: Backend, settings: Settings) -> Iterator[str]:
    route, name = backend.route, word(backend.name)
    if route.basic_auth:
        yield f"userlist {name}"
        for user, _, password in (entry.partition(":") for entry in route.basic_auth):
            yield f" user {word(user)} password '{word(password)}'"
    for pool, servers in backend.pools.items():
        yield f"backend {pool}"
        yield from _options(backend, settings)
        if backend.canary and pool != name:
            yield from _canary_headers(backend, backend.canary.version)
        for server in servers:
            yield f" server {server_name(server)} {server_arguments(backend, server)}"


def _options(backend: Backend, settings: Settings) -> Iterator[str]:
    route, name = backend.route, word(backend.name)
    yield f" description {word(route.address)} {word(route.protocol)}"
    yield f" timeout server {route.idle_timeout:d}s"
    yield f" timeout tunnel {max(route.idle_timeout, MIN_TUNNEL_TIMEOUT):d}s"
    if route.allow:
        yield from (f" acl allowed var(txn.client) -m ip {word(network)}" for network in route.allow)
        yield " http-request deny unless allowed"
    yield from _redirects(route, settings)
    if route.basic_auth:
        yield f" http-request auth realm {word(route.host)} unless {{ http_auth({name}) }}"
    if route.maintenance:
        yield (
            f" http-request return status 503 content-type text/html string '{_MAINTENANCE}'"
            " hdr Retry-After 120 hdr Cache-Control no-store"
        )
    if route.strip_path and route.path != "/":
        prefix = re.sub(r"[.+]", r"[\g<0>]", word(route.path))
        yield f" http-request replace-path '^{prefix}/*(.*)' '/\\1'"
        yield f" http-request set-header X-Forwarded-Prefix {route.path}"
    if route.sticky:  # the value is a hash of the task's address, so it is the same on every node
        secure = " secure" if _https_only(route) else ""
        yield f" cookie {_cookie(backend)} insert indirect nocache dynamic httponly{secure}"
        yield f" dynamic-cookie-key {name}"


def _canary_headers(backend: Backend, version: int) -> Iterator[str]:
    """Keep previews out of shared caches, and a sticky client on this canary."""
    yield " http-response set-header Cache-Control no-store if { var(txn.version) -m str preview }"
    if backend.route.sticky:
        secure = "; Secure" if _https_only(backend.route) else ""
        cookie = f"{_cookie(backend)}-canary={version:d}; path=/; HttpOnly{secure}"
        for header in (f"Set-Cookie '{cookie}'", "Cache-Control private"):
            yield f" http-response add-header {header} if {{ var(txn.version) -m str share }}"


def _cookie(backend: Backend) -> str:
    return f"swarmpy-{word(backend.name).rpartition(':')[2]}"


def _https_only(route: Route) -> bool:
    return route.tls != OFF and route.https_redirect


def _redirects(route: Route, settings: Settings) -> Iterator[str]:
    host = word(route.redirect) if route.redirect else "%[var(txn.host)]"
    https = f" http-request redirect code 308 location {settings.origin(host, secure=True)}%[pathq]"
    if route.tls == OFF:  # a client may have used another host's certificate
        yield f" http-request deny deny_status 421 if {_TLS}"
    elif route.https_redirect:
        yield f"{https} unless {_SECURE}"
    if route.redirect:
        yield f"{https} if {_SECURE}"
        yield f" http-request redirect code 308 location {settings.origin(host, secure=False)}%[pathq]"
