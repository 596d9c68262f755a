"""Rendering of HAProxy's configuration files. Pure.

One frontend finds a request's backend in a map, by the longest prefix of HOST/PATH/ (hosts.py). Each route
leads to a backend (backends.py), and during a canary release to a second one.
"""

import hashlib
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from importlib import resources
from ipaddress import ip_address
from typing import NamedTuple

from swarmpy.features.routes.adapter.proxy import (
    access_log,
    challenges,
    dashboard,
    forward_auth,
    hosts,
    lent_slots,
    versions,
)
from swarmpy.features.routes.adapter.proxy import backends as route_backends
from swarmpy.features.routes.adapter.proxy.backends import (
    HOLDS_FILE,
    LATENCY_TABLE,
    LENT_FILE,
    RESUME,
    STICKY_FILE,
    TURNS_KEY,
    TURNS_TABLE,
    cookie_name,
    stream_marks,
)
from swarmpy.features.routes.adapter.proxy.hosts import NO_ROUTE
from swarmpy.features.routes.adapter.proxy.syntax import TLS, own_page, page, page_file, with_lua, word
from swarmpy.model.labels.routes import (
    ANY_HOST,
    DEFAULT_IDLE_TIMEOUT,
    HEALTH_PATH,
    MAX_IDLE_TIMEOUT,
    Settings,
)
from swarmpy.model.routes import (
    ALL_REQUESTS,
    CANARY_SUFFIX,
    Backend,
    CanaryServers,
    ProxyConfig,
    changed_backends,
)
from swarmpy.model.streams.traffic import LATENCY_BOUNDS_MS

MAIN_FILE, SHARES_FILE, WORKER_SOCKET = "haproxy.cfg", "shares.map", "run/worker.sock"
SCRIPT_FILE, CERTIFICATES_FILE = "requests.lua", "certificates.list"
PAGES_FILE = "pages.list"
"""Each backend with an error page of its own, and that page's file."""
PREVIEW = "swarmpy-canary"
"""The name of the header and of the cookie that choose a version."""
MAX_HELD, MAX_HELD_PER_ROUTE = 2000, 1000
"""Requests that may wait for a task. One takes two buffers at most, and the rest of its body stays unread."""
MAX_UPLOADS = 40_000
"""However large the node is, so that sockets remain for other requests."""
MAX_REPEATABLE_RATE = 1000
"""Requests per second above which the proxy keeps no copy of a GET for a second attempt. HAProxy copies the
whole buffer for that. The buffer is sized for large headers, so the copies would halve the rate that a node
can serve.
"""
MAX_HOPS = 16
"""How often a request may pass through RESUME. Each time takes a connection and its buffers."""
HEADER_ROOM = 8192
"""Bytes that a buffer has beyond the limit on headers. HAProxy itself needs 2 KiB. Headers that are over the
limit but still fit into the buffer are answered with 431.
"""
_OWN_HEADERS = 564
"""Bytes of the X-Forwarded headers and the request's ID, at most."""
MAX_HEADERS = 256
"""Over HTTP/2, browsers send each cookie as a header."""
_SEPARATORS = 4 * MAX_HEADERS + 2
"""Bytes of the headers' colons, spaces and line ends, at most. `req.len` does not count them."""
_SCRIPT = resources.files(__package__).joinpath(SCRIPT_FILE).read_text()
_SERVER_LINE = re.compile(r"\n server .*")
_IS_HOST = "-m reg '^[][A-Za-z0-9._:-]+$'"
_RESUME_STATE = (
    " unique-id-format %[var(txn.entry,/),concat(/,txn.route),word(1,/)]"  # the route, or else the backend
    "/%[var(txn.start)]/{hops}/%[var(txn.resumed_last,1)]/%[var(sess.peer)]"
)
"""The state of a request, which RESUME and HANDOVER send in the PROXY protocol header. HAProxy allows 128
bytes for it.

HAProxy builds this value before the request's first attempt. A request that falls back to RESUME later may
have reached a task meanwhile. So a request keeps its second attempt only if requests.lua directs it to
RESUME.
"""
_INHERIT_PEER = " tcp-request session set-var(sess.peer) fc_pp_unique_id,field(5,/)"
_OWN_PEER = " tcp-request session set-var-fmt(sess.peer) %[fc_src,bytes(0,4),hex]:%[fc_src_port]"
"""The remote end of the client's TCP connection, by which requests.lua asks the kernel about it."""
_NO_RETRY = " http-request disable-l7-retry if { var(txn.last) -m found }"

HANDOVER = "handover"
"""The backend that passes requests from an old worker to the new one.

After a reload, the old worker gets one more request on each idle connection. Its routes and servers can no
longer be changed, so it skips all rules and sends those requests here.
"""
_PLAIN_PATH = r"^(/[^./%;\\][^/%;\\]*)*/?$"
"""A path that has only one spelling, and that the proxy does not answer itself."""
_HANDSHAKE_HEADERS = (
    *("Host", "Origin", "Connection", "Upgrade"),
    *(f"Sec-WebSocket-{name}" for name in ("Key", "Version", "Protocol", "Extensions", "Accept")),
)
"""HAProxy sends header names in lower case, but some WebSocket servers and clients need this spelling."""


@dataclass(frozen=True, slots=True)
class Rendered:
    """The files by name. `generation` changes with whatever needs a reload."""

    files: dict[str, str]
    generation: str
    pages: Mapping[str, bytes]
    host_maps: hosts.Maps = field(default_factory=dict)


class _Inputs(NamedTuple):
    """Everything that needs a reload when it changes. `config` is without its servers."""

    config: ProxyConfig
    default_certificate: str
    thumbprint: str
    ipv6: bool
    uploads: int


class Renderer:
    """Renders the files for `directory`. A change of servers renders only their backends again.

    That cache must never change the result: a new instance must render the same files.
    """

    def __init__(self, directory: str) -> None:
        self._directory = directory
        self._backends: tuple[Backend, ...] = ()
        self._shapes: dict[str, Backend] = {}
        self._sections: dict[str, str] = {}
        """These two are by backend name."""
        self._frame: tuple[_Inputs, Rendered] | None = None
        """The files without the backends' sections and without what else changes at run time."""
        self._hosts: tuple[object, hosts.Maps, dict[str, str]] = None, {}, {}
        """What the maps of hosts depend on, their entries, and their files."""

    def render(
        self,
        config: ProxyConfig,
        certificates: Mapping[str, str],
        thumbprint: str,
        *,
        ipv6: bool,
        epoch: float = 0.0,
        memory: int = 1 << 30,
    ) -> Rendered:
        """`certificates` has each host's file, named for its content, and under ANY_HOST the one for all
        other names. See `holds` for `epoch`. `memory` is the node's, in bytes.
        """
        uploads = max_uploads(memory, config.settings)
        _, changed = changed_backends(self._backends, config.all_backends)
        shapes = self._shapes | {one.name: _without_servers(one) for one in changed}
        shapes = {one.name: shapes[one.name] for one in config.all_backends}
        shape = replace(
            config,
            backends=tuple(shapes[one.name] for one in config.backends),
            authenticators=tuple(shapes[one.name] for one in config.authenticators),
            certificates=None,
            lost=frozenset(),
        )
        if config.acme_tokens:
            shape = replace(shape, acme_tokens=frozenset())
        inputs = _Inputs(shape, certificates[ANY_HOST], thumbprint, ipv6, uploads)
        if self._frame is not None and self._frame[0] == inputs:
            frame = self._frame[1]
            sections = self._sections | self._render_sections(changed, inputs)
        else:
            sections = self._render_sections(config.all_backends, inputs)
            frame = _render_frame(inputs, self._directory, sections.values())
        self._backends = config.all_backends
        self._shapes = shapes
        self._sections = sections
        self._frame = inputs, frame
        host_maps, host_files = self._render_hosts(config)
        files = frame.files | host_files | _runtime_maps(config, epoch)
        named = sorted(item for item in certificates.items() if item[0] != ANY_HOST)
        files[CERTIFICATES_FILE] += "".join(f"{word(path)} {word(host)}\n" for host, path in named)
        files[MAIN_FILE] = "\n".join([files.pop(MAIN_FILE), *sections.values(), ""])
        return replace(frame, files=files, host_maps=host_maps)

    def _render_hosts(self, config: ProxyConfig) -> tuple[hosts.Maps, dict[str, str]]:
        routes = [(one.name, one.route, one.aliases) for one in config.backends]
        inputs = routes, config.settings, config.acme_tokens is None
        if inputs != self._hosts[0]:
            maps = hosts.maps(config)
            self._hosts = inputs, maps, {name: hosts.render(entries) for name, entries in maps.items()}
        return self._hosts[1:]

    def _render_sections(self, backends: Iterable[Backend], inputs: _Inputs) -> dict[str, str]:
        arguments = inputs.config.settings, self._directory, inputs.uploads
        return {one.name: "\n".join(route_backends.render(one, *arguments)) for one in backends}


def _without_servers(backend: Backend) -> Backend:
    """Return the backend without what the runtime API changes."""
    canary = backend.canary and CanaryServers(backend.canary.version, 0)
    return replace(backend, servers=(), canary=canary, versions=(), standby=(), held_until=0.0, aliases=())


def _render_frame(inputs: _Inputs, directory: str, sections: Iterable[str]) -> Rendered:
    """Render the parts whose change needs a reload. The backends' `sections` are not included in the files,
    and are used only to compute the generation.
    """
    config, default_certificate, thumbprint, ipv6, uploads = inputs
    routes = [backend.route for backend in config.backends]
    canaries = [backend for backend in config.backends if backend.canary]
    pages = _pages(config.backends)
    largest = max([config.settings.max_header_size, *map(len, pages.values())])
    files = _static_files(config, directory, default_certificate)
    buffer_size = largest + HEADER_ROOM + (forward_auth.HEADER_ROOM if config.authenticators else 0)
    lines = [
        *(forward_auth.global_lines(directory, largest) if config.authenticators else []),
        *_globals(word(directory), buffer_size, uploads),
        *_defaults(max((one.idle_timeout for one in routes), default=DEFAULT_IDLE_TIMEOUT)),
        *_listeners(config.settings, directory, ipv6=ipv6),
        " http-request allow if { stopping }",
        *access_log.SENDER_RULES,
        *_forwarded_headers(config.settings),
        *_read_request(config.settings),
        *([] if canaries else _dispatch_plain(directory, config)),
        *_health(config),
        *_dispatch(directory, thumbprint, config),
        *versions.request_rules(directory),
        *_choose_version(canaries, directory),
        f" use_backend %[var(txn.route,{HANDOVER})]",
        f" default_backend {NO_ROUTE}",
        *_response_rules(directory),
        *_resume_frontend(directory, config),
        *_auth_frontend(directory, config),
        f"backend {LATENCY_TABLE}",
        " stick-table type string len 128 size 1m store http_req_cnt",
        f"backend {TURNS_TABLE}",
        " stick-table type string len 128 size 1m store gpc0,conn_cur",
        *_handover_backend(directory),
        *dashboard.render(config.settings),
        f"backend {NO_ROUTE}",
        page(404, "Not found", "No service has a route for this address."),
    ]
    structure = [*files.values(), _SERVER_LINE.sub("", "\n".join([*lines, *sections]))]
    generation = hashlib.sha256("\n".join(structure).encode()).hexdigest()[:16]
    files[MAIN_FILE] = "\n".join(["global", f" description {generation}", *lines])
    return Rendered(files, generation, pages)


def _pages(backends: Iterable[Backend]) -> dict[str, bytes]:
    """Return the routes' own pages by file name."""
    found = (content for one in backends for content in (one.error_page, one.maintenance_page))
    return {page_file(content): content for content in found if content}


def _static_files(config: ProxyConfig, directory: str, default_certificate: str) -> dict[str, str]:
    """Render the files whose change needs a reload, apart from the main file."""
    pages = {pool: one.error_page for one in config.backends if one.error_page for pool in one.pools}
    return {
        "latency.map": "".join(f"0:{bound} {bucket}\n" for bucket, bound in enumerate(LATENCY_BOUNDS_MS)),
        CERTIFICATES_FILE: f"{word(default_certificate)} default.invalid\n",  # the first is the default
        PAGES_FILE: "".join(f"{word(pool)} {directory}/{page_file(one)}\n" for pool, one in pages.items()),
        LENT_FILE: "".join(f"{name} {one}\n" for name, one in lent_slots.unknown(config).items()),
        SCRIPT_FILE: _SCRIPT,
        versions.SCRIPT_FILE: versions.SCRIPT,
        forward_auth.SCRIPT_FILE: forward_auth.SCRIPT,
    }


def _runtime_maps(config: ProxyConfig, epoch: float) -> dict[str, str]:
    """Render the maps that change without a reload."""
    return {
        SHARES_FILE: "".join(f"{word(name)} {share:d}\n" for name, share in shares(config).items()),
        versions.MAP_FILE: "".join(f"{name} {one}\n" for name, one in versions.entries(config).items()),
        HOLDS_FILE: "".join(f"{name} {end}\n" for name, end in holds(config, epoch).items()),
        challenges.TOKENS_FILE: "".join(f"{key} {one}\n" for key, one in challenges.tokens(config).items()),
        STICKY_FILE: "".join(f"{name} {one}\n" for name, one in sticky_servers(config).items()),
    }


def max_uploads(memory: int, settings: Settings) -> int:
    """Return how many uploads fit into an eighth of the node's memory. A stalled one takes two buffers."""
    step = 256 << 20  # so that a small change of the size causes no reload
    return min(
        MAX_UPLOADS, (memory + step - 1) // step * step // 8 // (2 * (settings.max_header_size + HEADER_ROOM))
    )


def shares(config: ProxyConfig) -> dict[str, int]:
    """Return the entries of SHARES_FILE."""
    return {backend.name: backend.share for backend in config.backends if backend.canary}


def holds(config: ProxyConfig, epoch: float) -> dict[str, str]:
    """Return the entries of HOLDS_FILE. `epoch` is the Unix time at which the event loop's clock was 0."""
    held = [backend for backend in config.backends if backend.held_until]
    return {word(pool): f"{(epoch + one.held_until) * 1000:.0f}" for one in held for pool in one.pools}


def sticky_servers(config: ProxyConfig) -> dict[str, str]:
    """Return the entries of STICKY_FILE: each server's name, and the bytes that its cookie is a hash of."""
    entries = {}
    for backend in config.backends:
        if backend.route.sticky and backend.route.max_requests:
            for pool, servers in backend.pools.items():
                entries[word(pool)] = ",".join(
                    f"{route_backends.server_name(one)}={ip_address(one.address).packed.hex()}{one.port:08x}"
                    for one in servers
                )
    return {pool: entry for pool, entry in entries.items() if 0 < len(entry) <= versions.MAX_ENTRY_LENGTH}


def _globals(directory: str, buffer_size: int, uploads: int) -> list[str]:
    return [
        f" stats socket {directory}/{WORKER_SOCKET} mode 600 level admin",
        " stats maxconn 64",
        " stats timeout 24d",  # for readers of the access log
        " fd-hard-limit 131072",
        " hard-stop-after 24h",  # a WebSocket keeps its worker alive after a reload
        " tune.lua.session-timeout 0",  # a hold adds up its polls, and has a deadline of its own
        ".if version_atleast(2.8)",
        " tune.lua.burst-timeout 0",
        ".endif",
        " ssl-default-bind-options ssl-min-ver TLSv1.2",
        " ssl-default-bind-ciphers ECDHE+AESGCM:ECDHE+CHACHA20",
        " ssl-load-extra-files none",
        *(f" h1-case-adjust {name.lower()} {name}" for name in _HANDSHAKE_HEADERS),
        f" tune.bufsize {buffer_size:d}",
        f" tune.http.maxhdr {MAX_HEADERS}",
        f" setenv MAX_HELD {MAX_HELD}",
        f" setenv MAX_HELD_PER_ROUTE {MAX_HELD_PER_ROUTE}",
        f" setenv QUEUE_TIMEOUT {route_backends.QUEUE_TIMEOUT}",
        f" setenv RETRY_AFTER {route_backends.RETRY_AFTER}",
        f" setenv RESUME_SLOTS {route_backends.RESUME_SLOTS}",
        f" setenv MAX_UPLOADS {uploads:d}",
        f" setenv STICKY_FILE {directory}/{STICKY_FILE}",
        f" setenv HOLDS_FILE {directory}/{HOLDS_FILE}",
        f" setenv LENT_FILE {directory}/{LENT_FILE}",
        f" setenv LENT_LEASE {lent_slots.LEASE:d}",
        f" setenv PAGES_FILE {directory}/{PAGES_FILE}",
        *with_lua([f" lua-load {directory}/{SCRIPT_FILE}"]),
        *versions.global_lines(directory),
        f"ring {access_log.RING}",
        " format raw",
        f" maxlen {access_log.MAX_LINE}",
        " size 655360",
    ]


def _defaults(client_timeout: int) -> list[str]:
    return [
        "defaults",
        " mode http",
        " balance roundrobin",
        " option idle-close-on-response",  # otherwise a reload closes connections that are about to be used
        " option abortonclose",  # otherwise a request whose client has given up looks like a long poll
        " option h1-case-adjust-bogus-client",
        " option h1-case-adjust-bogus-server",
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
    tls = f"ssl crt-list {directory}/{CERTIFICATES_FILE} alpn h2,http/1.1"
    for port, options in ((settings.http_port, "name http"), (settings.https_port, f"name https {tls}")):
        # One line for both IP versions, because each line loads its own copy of the certificates.
        yield f" bind 0.0.0.0:{port:d}{f',:::{port:d} v6only' if ipv6 else ''} {options}"
    for socket, scheme in (("plain", "http"), ("tls", "https")):
        yield f" bind unix@{directory}/run/{socket}.sock accept-proxy name {scheme}"
    for network in settings.proxy_protocol:
        yield f" tcp-request connection expect-proxy layer4 if {{ src {word(network)} }}"
    yield _INHERIT_PEER
    yield f"{_OWN_PEER} if {{ fc_src -m found }}"
    yield " tcp-request session set-var(sess.source) src,lower"  # as text, which is costly to make
    yield from access_log.directives()
    yield _RESUME_STATE.format(hops=0)


def _forwarded_headers(settings: Settings) -> Iterator[str]:
    """Find the client's address and scheme, and replace whatever the request claims about them."""
    yield " http-request set-var(txn.start) date(0,ms)"
    yield " http-request set-var(txn.client) var(sess.source)"
    yield " http-request set-var(txn.scheme) so_name"
    host = "req.fhdr(host)"
    if settings.trusted_proxies:
        yield from (f" acl trusted src {word(network)}" for network in settings.trusted_proxies)
        for hop in range(1, settings.trusted_hops + 1):  # a shorter list leaves its first address
            yield f" http-request set-var(txn.client) req.hdr_ip(x-forwarded-for,-{hop}) if trusted"
        yield " acl forwarded_https req.hdr(x-forwarded-proto,-1) -i https"
        yield " http-request set-var(txn.scheme) str(https) if trusted forwarded_https"
        if settings.forwarded_host:
            claimed = "req.hdr(x-forwarded-host,-1)"  # earlier values may be the client's own
            yield f" http-request set-var(txn.visited) {host}"
            yield f" http-request set-var(txn.visited) {claimed} if trusted {{ {claimed} {_IS_HOST} }}"
            host = "var(txn.visited)"
    yield " http-request del-header x-forwarded- -m beg"
    yield " http-request del-header forwarded"
    yield " http-request add-header X-Forwarded-For %[var(txn.client)]"
    yield " http-request add-header X-Forwarded-Proto %[var(txn.scheme)]"
    yield f" http-request add-header X-Forwarded-Host %[{host}]"
    yield " http-request set-header X-Real-IP %[var(txn.client)]"


def _read_request(settings: Settings) -> Iterator[str]:
    """Set `txn.host` if the host is valid, `txn.last` if the request gets no second attempt, and `txn.upload`
    if its body is large or of unknown length.
    """
    yield (
        " http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower"
        f" if {{ req.fhdr(host) {_IS_HOST} }}"
    )
    limit = settings.max_header_size + _OWN_HEADERS
    too_large = page(431, "Request headers too large", "Deleting the cookies of this site may help.")
    may_be_large = f"{{ req.len gt {limit - _SEPARATORS:d} }}"  # which needs no copy of the headers
    yield f"{too_large} if {may_be_large} {{ req.hdrs,length gt {limit:d} }}"
    # Only a GET without a body is repeated. A task may have acted on any other method, and HAProxy keeps no
    # copy of a body that is still arriving.
    yield (
        f" http-request set-var(txn.last) int(1) if {{ fe_req_rate gt {MAX_REPEATABLE_RATE} }}"
        " or !METH_GET or { req.body_size gt 0 }"
    )
    yield _NO_RETRY
    yield (
        " http-request set-var(txn.upload) str(/upload)"
        f" if {{ req.hdr_val(content-length) gt {route_backends.MAX_AWAITED_BODY} }}"
        " or { req.hdr(transfer-encoding) -m found }"
        " or { method POST PUT PATCH } !{ req.hdr(content-length) -m found }"  # HTTP/2 needs neither header
    )


def _lookup(directory: str) -> str:
    """Return the converters that turn a host into the backend for `txn.path`, and set `txn.entry`."""
    entry = f"concat(,txn.path,{hosts.END}),map_beg({directory}/{hosts.ROUTES_FILE})"
    return f"{entry},set-var(txn.entry),field(2,/)"


def _dispatch_plain(directory: str, config: ProxyConfig) -> Iterator[str]:
    """Yield a fast path that chooses the backend of an ordinary request and skips the remaining rules. Those
    rules would choose the same backend, more slowly.
    """
    yield " http-request set-var(txn.path) path"
    yield (
        f" http-request set-var(txn.route) var(txn.host),{_lookup(directory)}"
        f" if {{ var(txn.path) -m reg '{_PLAIN_PATH}' }}"
    )
    yield from hosts.any_case_rules(directory, config)
    yield from versions.request_rules(directory)
    yield " http-request allow if { var(txn.route) -m found }"


def _health(config: ProxyConfig) -> Iterator[str]:
    """Answer load balancers, whatever host they name. They ask too often to be logged."""
    if config.draining:
        text = "draining"
    elif config.cut_off:
        text = "unavailable"
    else:
        text = "ok"
    status = 200 if text == "ok" else 503
    yield f" acl health path -m str {HEALTH_PATH}"
    yield " http-request set-log-level silent if health"
    yield (
        f" http-request return status {status} content-type text/plain string {text}"
        " hdr Cache-Control no-store if health"
    )


def _dispatch(directory: str, thumbprint: str, config: ProxyConfig) -> Iterator[str]:
    """Yield the rules that choose the backend.

    The path is matched as a task may read it, so that no other spelling of it avoids a route's restrictions.
    It is decoded, its parameters and repeated slashes are removed, and a path with dot segments is refused. A
    backslash that is not encoded counts as a slash, as it does for a parser that follows the URL standard.
    """
    lookup = _lookup(directory)
    unmatched = "unless { var(txn.route) -m found }"
    yield " http-request deny deny_status 400 unless { var(txn.host) -m found }"
    yield " http-request unset-var(txn.path)"  # so that one that cannot be decoded is refused
    yield r" http-request set-var(txn.path) 'path,regsub(\x5c,/,g),url_dec'"
    yield (
        """ http-request set-var(txn.path) "var(txn.path),regsub(';[^/]*','',g),regsub('//+',/,g)\""""
        " if { var(txn.path) -m sub ; // }"
    )
    yield " http-request deny deny_status 400 unless { var(txn.path) -m beg / }"
    yield " http-request deny deny_status 400 if { var(txn.path) -m reg '/[.][.]?(/|$)' }"
    yield from challenges.frontend_rules(directory, thumbprint)
    yield f" http-request set-var(txn.route) var(txn.host),{lookup}"
    yield (
        f""" http-request set-var(txn.route) "var(txn.host),regsub('^[^.]+',*),{lookup}\""""
        f" {unmatched}"
    )
    if any(backend.route.host == ANY_HOST for backend in config.backends):
        yield f" http-request set-var(txn.route) str({ANY_HOST}),{lookup} {unmatched}"
    yield from hosts.any_case_rules(directory, config)
    yield f" http-request set-var(txn.route) str({NO_ROUTE}) {unmatched}"


def _choose_version(backends: Sequence[Backend], directory: str) -> Iterator[str]:
    """Set `txn.version` to "stable" or to the reason for using the canary, and switch to its backend.

    Requests are numbered, and each hundred is shuffled in another way: a regular pattern of turns would give
    the canary the same step of a client's regular pattern of requests every time.
    """
    if not backends:
        return
    choose = " http-request set-var(txn.version)"
    share = "var(txn.share) -m int"
    yield f" http-request set-var(txn.share) var(txn.route),map_str_int({directory}/{SHARES_FILE})"
    for backend in backends:
        if backend.canary and backend.route.sticky:
            cookie = cookie_name(backend)
            this = f"{{ var(txn.route) -m str {word(backend.name)} }}"
            returning = f"{{ req.cook({cookie}-canary) -m str {backend.canary.version:d} }}"
            yield f"{choose} str(stable) if {this} {{ req.cook({cookie}) -m found }}"
            yield f"{choose} str(sticky) if {this} {returning} {{ {share} gt 0 }}"
    for source in ("cook", "hdr"):
        yield f"{choose} str(stable) if {{ req.{source}({PREVIEW}) -m str -i never }}"
        yield f"{choose} str(preview) if {{ {share} ge 0 }} {{ req.{source}({PREVIEW}) -m str -i always }}"
    yield " acl chosen var(txn.version) -m found"
    yield " acl canary var(txn.version) -m str sticky asset preview share"
    yield f"{choose} str(share) if {{ {share} eq {ALL_REQUESTS} }} !canary"
    yield f" http-request track-sc1 {TURNS_KEY} table {TURNS_TABLE} if {{ {share} gt 0 }} !chosen"
    yield " http-request set-var(txn.turn) sc_inc_gpc0(1),sub(1) if { sc_tracked(1) }"
    rank = "var(txn.turn),div(100),add(txn.turn),mul(37),add(99),mod(100)"
    yield f"{choose} str(share) if {{ {rank},sub(txn.share) -m int lt 0 }}"
    yield f" http-request set-var(txn.route) var(txn.route),concat({CANARY_SUFFIX}) if canary"


def _response_rules(directory: str) -> Iterator[str]:
    """Count responses in a stick table, under the key BUCKET/BACKEND, and mark streams."""
    bucket = f"map_int({directory}/latency.map,{len(LATENCY_BOUNDS_MS)})"  # the first range that matches
    key = f"date(0,ms),sub(txn.start),{bucket},concat(/,txn.route)"
    yield f" http-response track-sc0 {key} table {LATENCY_TABLE}"
    yield from versions.response_rules()
    yield from stream_marks()


def _resume_frontend(directory: str, config: ProxyConfig) -> Iterator[str]:
    """Yield the frontend that takes a resumed request to its route's backend again.

    A request that was meant for a canary goes to the stable tasks, unless the canary gets all requests.
    """
    state = "fc_pp_unique_id,field({},/)".format
    yield f"frontend {RESUME}"
    yield f" bind unix@{directory}/run/{RESUME}.sock accept-proxy"
    yield _INHERIT_PEER
    yield from access_log.directives("%[var(txn.path)]")
    yield _RESUME_STATE.format(hops="%[var(txn.hops,0)]")
    yield from access_log.SENDER_RULES
    yield f" http-request set-var(txn.route) {state(1)},regsub([.]canary$,)"
    yield f" http-request set-var(txn.entry) var(txn.route),map_str({directory}/{hosts.NAMES_FILE})"
    yield " http-request set-var(txn.route) var(txn.entry),field(2,/)"
    yield f" http-request set-var(txn.start) {state(2)},add(0)"
    yield f" http-request set-var(txn.hops) {state(3)},add(1)"
    yield f" http-request set-var(txn.last) int(1) if {{ {state(4)} -m str 1 }}"
    yield _NO_RETRY
    yield " http-request set-var(txn.client) req.hdr_ip(x-forwarded-for)"
    yield " http-request set-var(txn.host) req.fhdr(host),field(1,:),rtrim(.),lower"
    yield " http-request set-var-fmt(txn.path) %[req.fhdr(x-forwarded-prefix)]%[path]"
    yield f" http-request set-var(txn.reason) str(hops) if {{ var(txn.hops) -m int gt {MAX_HOPS} }}"
    for backend in config.backends:
        if backend.error_page:
            this = f"{{ var(txn.reason) -m found }} {{ var(txn.route) -m str {word(backend.name)} }}"
            yield f"{own_page(503, backend.error_page, directory)} {route_backends.TRY_AGAIN} if {this}"
    yield " http-request deny deny_status 503 if { var(txn.reason) -m found }"
    yield (
        f" http-request set-var(txn.route) var(txn.route),concat({CANARY_SUFFIX})"
        f" if {{ var(txn.route),map_str_int({directory}/{SHARES_FILE}) eq {ALL_REQUESTS} }}"
    )
    yield " use_backend %[var(txn.route)]"
    yield f" default_backend {NO_ROUTE}"
    yield from stream_marks()


def _auth_frontend(directory: str, config: ProxyConfig) -> Iterator[str]:
    if config.authenticators:
        yield from forward_auth.frontend(directory)
        yield _RESUME_STATE.format(hops=0)
        yield f" http-request set-var(txn.last) int(1) if {{ fe_req_rate gt {MAX_REPEATABLE_RATE} }}"
        yield _NO_RETRY
        yield " use_backend %[var(txn.route)]"


def _handover_backend(directory: str) -> Iterator[str]:
    yield f"backend {HANDOVER}"
    yield f" timeout server {MAX_IDLE_TIMEOUT}s"  # the new worker applies the route's
    yield " retry-on conn-failure"
    yield f" use-server tls if {TLS}"
    yield " use-server plain if TRUE"
    for name in ("plain", "tls"):
        yield f" server {name} unix@{directory}/run/{name}.sock send-proxy-v2 proxy-v2-options unique-id"
