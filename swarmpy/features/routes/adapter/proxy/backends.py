"""Rendering of a route's backends, which apply its options and send its requests to tasks. Pure.

A backend without a task holds its requests (requests.lua). Some requests cannot wait where they are: those
that a task has refused, and those in a worker that a reload has replaced. They go to the backup server
RESUME, which leads to the same backend in the current worker. There they skip the route's options and wait
again.

A backend that has tasks also holds its requests while a service that it depends on is being replaced.
HOLDS_FILE has the time at which that hold ends.

With `max-requests`, requests wait in HAProxy's queue. Three kinds wait in requests.lua for a free slot
instead: requests that were held, because they may wait longer; uploads, because their clients could leave the
queue unnoticed; and requests that share the slots with a worker from before a reload.
"""

import re
from collections.abc import Iterator

from swarmpy.features.routes.adapter.proxy import challenges, forward_auth, protections
from swarmpy.features.routes.adapter.proxy.syntax import TLS, own_page, page, with_lua, word
from swarmpy.model.labels.routes import ANY_CASE, OFF, PREFIX, Route, Settings
from swarmpy.model.routes import Backend, Server
from swarmpy.model.streams.traffic import GIVE_UP_MS

RESUME = "resume"
"""The name of the backup server, and of the frontend and socket that it leads to."""
HOLDS_FILE = "holds.map"
"""By backend, when its hold ends, in ms since the epoch. It changes at run time."""
LATENCY_TABLE, GAVE_UP = "latency", "gave-up"
"""The table counts responses as BUCKET/BACKEND, and clients that gave up while held as GAVE_UP/BACKEND."""
STICKY_FILE = "sticky.map"
"""By backend, the servers of a sticky route with `max-requests`. It changes at run time."""
LENT_FILE = "lent.map"
"""By backend, the slots that workers from before a reload still use; see lent_slots.py."""
TURNS_TABLE, TURNS_KEY = "turns", "var(txn.route),concat(,txn.upload)"
"""The table that numbers a route's requests, to choose its canary's share, and that counts the route's
uploads in progress. One table does both, because HAProxy can track a request in only three tables.
"""
ENDLESS, UNBOUNDED = 2, 1
"""Marks for responses that may never end. ENDLESS is a WebSocket or an event stream, and UNBOUNDED is any
other response without a length. A mark is stored as the session's nice value, because that is the only value
that a rule can set and `show sess` prints.
"""
MIN_TUNNEL_TIMEOUT = 3600
"""Seconds for which a WebSocket may be idle, unless the route allows more."""
MAX_AWAITED_BODY = 16_384
"""Bytes. A larger body is passed on as it arrives."""
MAX_RATED_CLIENTS = 100_000
"""Clients whose request rate a backend remembers. Each takes about 200 bytes."""
QUEUE_TIMEOUT = 2
"""Seconds for which a request waits for a task that has `max-requests` in progress."""
RETRY_AFTER = 5
NO_STORE = "hdr Cache-Control no-store"
TRY_AGAIN = f"hdr Retry-After {RETRY_AFTER} {NO_STORE}"
RESUME_SLOTS = 1_000_000_000
_SECURE = "{ var(txn.scheme) -m str https }"
_VACANT = f"{{ be_conn_free ge {RESUME_SLOTS // 2} }}"
"""The condition that the backend has no task. Only then does HAProxy count the slots of the backup server
RESUME as free, and RESUME has far more slots than all tasks together.
"""
_FULL = ("{ be_conn_free eq 0 }", "{ queue gt 0 }")
"""With `max-requests`, a request may have to wait if either of these conditions holds."""
_PROTOCOLS = {"http": "", "h2c": " proto h2", "https": " ssl verify none sni var(txn.host)"}
_COMPRESSED_TYPES = (
    "text/html text/plain text/css text/csv text/javascript text/xml image/svg+xml application/javascript"
    " application/json application/xml application/atom+xml application/rss+xml application/wasm"
)

_CONNECTION_POOL = "pool-max-conn -1 pool-purge-delay 100ms"
"""Makes the proxy close an idle connection before the application does, which takes 2 s or more. Otherwise a
request could be sent on a connection that is just being closed, and the proxy cannot tell that from a crash.
Each purge delay closes at most half of the idle connections, so the 200 connections of a burst take ten
delays. In HAProxy 2.6, a server from `add server` has no pool unless both settings are given.
"""
_PASSIVE_CHECK = (
    "check inter 1m fastinter 100ms downinter 200ms rise 1 fall 1"
    " observe layer4 error-limit 1 on-error mark-down"
)
"""A task that refuses a connection gets no requests until it accepts one."""


def server_name(server: Server) -> str:
    """Return TASKID.PORT."""
    return f"{word(server.task_id)}.{server.port:d}"


def is_checked(route: Route) -> bool:
    """Return whether the route's servers have a health check."""
    return route.hold_timeout > 0


def server_arguments(backend: Backend, server: Server) -> str:
    """Return what follows a server's name, in the file and in `add server`."""
    check = f" {_PASSIVE_CHECK}" if is_checked(backend.route) else ""
    protocol = _PROTOCOLS[backend.route.protocol]
    slots = backend.route.max_requests
    limit = f" minconn {slots:d} maxconn {slots:d}" if slots else ""  # `add server` may leave minconn at 0
    return f"{word(server.address)}:{server.port:d} {_CONNECTION_POOL}{check}{protocol}{limit}"


def weight(backend: Backend, server: Server) -> int:
    """Return a server's weight. With 0, it gets only the requests that `txn.server` directs to it."""
    return 0 if server in backend.standby else 1


def cookie_name(backend: Backend) -> str:
    """Return the name of the cookie that keeps a client on one task."""
    return f"swarmpy-{word(backend.name).rpartition(':')[2]}"


def render(backend: Backend, settings: Settings, directory: str, uploads: int) -> Iterator[str]:
    """Yield the sections of a route. `uploads` is the number that all routes may have in progress."""
    route = backend.route
    name = word(backend.name)
    if route.basic_auth:
        yield f"userlist {name}"
        for user, _, password in (entry.partition(":") for entry in route.basic_auth):
            yield f" user {word(user)} password '{word(password)}'"
    resumed = "{ var(txn.hops) -m found }"
    held = f"{{ be_name,map_str_int({directory}/{HOLDS_FILE}),sub(txn.start) -m int gt 0 }}"
    waits = _reasons_to_wait(route, held, directory)
    for pool, servers in backend.pools_with_standby.items():
        yield f"backend {pool}"
        yield f" description {word(route.address)} {word(route.protocol)}"
        yield f" timeout server {route.idle_timeout:d}s"
        yield f" timeout tunnel {max(route.idle_timeout, MIN_TUNNEL_TIMEOUT):d}s"
        if route.max_requests:
            yield from _queue(route)
        yield from forward_auth.connection_reuse(backend)
        yield from _error_pages(backend, directory)
        if route.hold_timeout:
            # With `max-requests`, every resumed request waits for its turn. Such requests arrive together,
            # and would otherwise all see the same free slot.
            again = resumed if route.max_requests else f"{resumed} {_VACANT} or {resumed} {held}"
            yield from with_lua(_hold(route, f" if {again}"))
        yield f" http-request allow if {resumed}"
        yield from _restrictions(backend, settings, directory, has_table=pool == name)
        yield from _limit_uploads(name, uploads, f" !{_VACANT} !{held}" if route.hold_timeout else "")
        yield _await_small_body(route)
        yield from _rewrites(backend)
        if backend.canary and pool != name:
            yield from _canary_headers(backend, backend.canary.version)
        if waits:
            yield f" http-request allow unless {' or '.join(waits)}"
            yield from with_lua(_hold(route))
        if route.hold_timeout:
            yield from with_lua(_resume_server(route, directory))
        yield from with_lua(_unanswered(route))
        yield " use-server %[var(txn.server)] if { var(txn.server) -m found }"
        for server in servers:
            arguments = server_arguments(backend, server)
            yield f" server {server_name(server)} {arguments} weight {weight(backend, server):d}"


def _reasons_to_wait(route: Route, held: str, directory: str) -> list[str]:
    """Return the conditions under which a request is passed to requests.lua, where it may wait.

    `held` is the condition that the route is held while a service that it depends on is being replaced.
    """
    waits = [_VACANT, held] if route.hold_timeout else []
    if route.max_requests:
        waits += (*_FULL, f"{{ be_name,map_str({directory}/{LENT_FILE}) -m found }}")
        if route.hold_timeout:  # the current worker no longer expects this one to take a slot
            waits.append("{ stopping }")
        if route.sticky:  # its own task may be full
            waits.append("{ var(txn.upload) -m found }")
    return waits


def allow_rules(route: Route) -> Iterator[str]:
    """Yield the rules that refuse the clients outside the route's `allow`."""
    if route.allow:
        yield from (f" acl allowed var(txn.client) -m ip {word(network)}" for network in route.allow)
        yield " http-request deny unless allowed"


def _restrictions(backend: Backend, settings: Settings, directory: str, *, has_table: bool) -> Iterator[str]:
    """Yield the rules by which the proxy answers a request itself."""
    route = backend.route
    if route.rate_limit and has_table:
        seconds = route.rate_limit[1]
        rate = f"gpc0_rate({seconds:d}s)"
        yield f" stick-table type binary len 8 size {MAX_RATED_CLIENTS} expire {2 * seconds:d}s store {rate}"
    if challenges.takes_foreign(route):
        yield from _limit_rate(backend, challenges.FOREIGN)
        yield from challenges.backend_rules(route)
    yield from protections.cache_rules(route)
    yield from allow_rules(route)
    if route.deny:
        yield from (f" acl denied var(txn.client) -m ip {word(network)}" for network in route.deny)
        yield " http-request deny if denied"
    yield from _redirects(route, settings)
    yield from _limit_rate(backend)
    if route.basic_auth:
        yield from protections.password_rules(backend)
    if route.forward_auth:
        unavailable = page(503, "Service unavailable", "The sign-in service does not answer.")
        if backend.error_page:
            unavailable = own_page(503, backend.error_page, directory)
        yield from forward_auth.rules(backend, f"{unavailable} {TRY_AGAIN}")
    yield from forward_auth.identity_rules(backend)
    # After that upgrade, requests for any path and with any header would reach the task inside a tunnel.
    yield " http-request del-header upgrade if { req.hdr(upgrade) -i h2c }"
    yield from _hide_private_files(backend)
    if route.maintenance:
        maintenance = page(503, "Down for maintenance", "Please try again in a few minutes.")
        if backend.maintenance_page:
            maintenance = own_page(503, backend.maintenance_page, directory)
        yield f"{maintenance} hdr Retry-After 120 {NO_STORE}"


def _limit_rate(backend: Backend, condition: str = "TRUE") -> Iterator[str]:
    """Yield the rules of `rate-limit`, for the requests that meet a condition."""
    if backend.route.rate_limit is None:
        return
    requests, seconds = backend.route.rate_limit
    key = "var(txn.client),ipmask(32,64),concat(/,txn.entry),sha1"  # each route counts for itself
    yield f" http-request track-sc2 {key} table {word(backend.name)} if {condition}"
    too_many = page(429, "Too many requests", "Please try again later.")
    yield f"{too_many} hdr Retry-After {seconds:d} if {{ sc_gpc0_rate(2) ge {requests:d} }}"
    yield f" http-request sc-inc-gpc0(2) if {condition}"  # so a refused request does not count


def _path_pattern(path: str) -> str:
    return re.sub(r"[.+]", r"[\g<0>]", word(path))


def _hide_private_files(backend: Backend) -> Iterator[str]:
    """Yield the rules that answer 404 for `.git` and `.env` directly below the route's path, and at any depth
    for the service's private files.

    `txn.path` is normalized, but some servers also ignore case, or take a backslash for a slash.
    """
    route = backend.route
    patterns = []
    if not route.dotfiles:
        prefix = _path_pattern(route.path).rstrip("/")
        patterns.append(rf"^{prefix}(.*[/\\][.][.]?)?[/\\]+[.](git|env)([^a-z0-9_-]|$)")
    for name in backend.private_files:
        if not (route.dotfiles and name.startswith(".")):
            literal = ".".join(part and _path_pattern(part) for part in name.split("?"))
            within = r"([/\\].*)?" if name == ".git" else r"([/\\].*[.][.])?"
            patterns.append(rf"[/\\]{literal}{within}[^a-z0-9]*$")
    if patterns:
        yield from (f" acl private var(txn.path) -i -m reg '{pattern}'" for pattern in patterns)
        yield f"{page(404, 'Not found', 'There is nothing at this address.')} if private"


def _redirects(route: Route, settings: Settings) -> Iterator[str]:
    host = "%[var(txn.entry),field(3,/)]" if route.redirect else "%[var(txn.host)]"
    https = f" http-request redirect code 308 location {settings.origin(host, secure=True)}%[pathq]"
    if route.tls == OFF:  # a client may have used another host's certificate
        yield f" http-request deny deny_status 421 if {TLS}"
    elif route.https_redirect:
        yield f"{https} unless {_SECURE}"
    if route.redirect:
        yield f"{https} if {_SECURE}"
        yield f" http-request redirect code 308 location {settings.origin(host, secure=False)}%[pathq]"


def _rewrites(backend: Backend) -> Iterator[str]:
    route = backend.route
    if route.strip_path and route.path != "/":
        path = word(route.path)
        yield (  # otherwise the page's relative links would leave the prefix
            f""" http-request redirect code 307 location "{path}/%[pathq,regsub('^[^?]*',)]\""""
            f" if METH_GET {{ path -m str {path} }} {{ req.fhdr(accept) -m sub -i text/html }}"
        )
        flags = "(?i)" if ANY_CASE in route.match else ""
        pattern = f"{flags}^{_path_pattern(path)}"
        # The rest of a longer segment could be ".." or ".env".
        is_whole = f" if {{ var(txn.path) -m reg '{pattern}(/|$)' }}" if PREFIX in route.match else ""
        yield f" http-request replace-path '{pattern}/*(.*)' '/\\1'{is_whole}"
        yield f" http-request set-header X-Forwarded-Prefix {path}{is_whole}"
    if route.sticky:  # the value is a hash of the task's address, so it is the same on every node
        secure = " secure" if route.is_https_only else ""
        yield f" cookie {cookie_name(backend)} insert indirect nocache dynamic httponly{secure}"
        yield f" dynamic-cookie-key {word(backend.name)}"
    if route.compress:
        yield " compression algo gzip"
        yield f" compression type {_COMPRESSED_TYPES}"
    if route.hsts:
        yield f" http-after-response set-header Strict-Transport-Security max-age={route.hsts:d} if {_SECURE}"


def _canary_headers(backend: Backend, version: int) -> Iterator[str]:
    """Keep previews out of shared caches, and a sticky client on this canary."""
    yield " http-response set-header Cache-Control no-store if { var(txn.version) -m str preview }"
    if backend.route.sticky:
        secure = "; Secure" if backend.route.is_https_only else ""
        cookie = f"{cookie_name(backend)}-canary={version:d}; path=/; HttpOnly{secure}"
        for header in (f"Set-Cookie '{cookie}'", "Cache-Control private"):
            yield f" http-response add-header {header} if {{ var(txn.version) -m str share }}"


def _limit_uploads(name: str, uploads: int, not_held: str) -> Iterator[str]:
    """Yield the rules that limit the uploads in progress. `uploads` is the limit for all routes together.

    An upload is refused if its route has more than half of that limit. It is also refused if all routes
    together are over the limit and its route has many uploads. gRPC calls are not counted: they look like
    uploads, but are mostly idle streams.
    """
    is_upload = "{ var(txn.upload) -m found } !{ req.hdr(content-type) -m beg application/grpc }"
    yield f" http-request track-sc1 str({name}/upload) table {TURNS_TABLE} if {is_upload}"
    has_many = f"{is_upload} {{ sc_conn_cur(1) gt {uploads // 32:d} }}"
    yield from with_lua([f" http-request lua.limit_uploads {name}/upload if {has_many}{not_held}"])


def _queue(route: Route) -> Iterator[str]:
    # `fullconn` has no effect here. It is written so that a change of the limit causes a reload.
    yield f" fullconn {route.max_requests:d}"
    yield f" timeout queue {QUEUE_TIMEOUT}s"


def _error_pages(backend: Backend, directory: str) -> Iterator[str]:
    """Yield the pages for HAProxy's own errors. requests.lua answers the others."""
    if backend.error_page:
        for status, headers in ((502, NO_STORE), (503, TRY_AGAIN), (504, NO_STORE)):
            yield f"{own_page(status, backend.error_page, directory, directive='http-error')} {headers}"
    elif backend.route.max_requests:
        busy = page(503, "Service unavailable", "Please try again in a moment.", directive="http-error")
        yield f"{busy} {TRY_AGAIN}"


def _hold(route: Route, condition: str = "") -> Iterator[str]:
    yield f" http-request lua.hold {route.hold_timeout:d}{condition}"
    left = "{ var(txn.reason) -m str left }"
    waited = f"{{ date(0,ms),sub(txn.start) gt {GIVE_UP_MS} }}"
    key = f"str({GAVE_UP}/),concat(,txn.route)"
    yield f" http-request track-sc0 {key} table {LATENCY_TABLE} if {left} {waited}"
    yield f" http-request deny deny_status 400 if {left}"
    yield " http-request deny deny_status 503 if { var(txn.reason) -m found }"
    if route.hold_timeout:  # the current worker holds the request, and applies the route's timeout
        timeout = route.hold_timeout + route.idle_timeout + QUEUE_TIMEOUT
        yield f" http-request set-timeout server {timeout:d}s if {{ var(txn.server) -m str {RESUME} }}"


def _resume_server(route: Route, directory: str) -> Iterator[str]:
    # Each retry takes one task out of use, and several tasks may have been lost at once.
    yield " retries 10"
    yield (
        f" server {RESUME} unix@{directory}/run/{RESUME}.sock backup maxconn {RESUME_SLOTS} pool-max-conn 0"
        f" send-proxy-v2 proxy-v2-options unique-id{' proto h2' if route.protocol == 'h2c' else ''}"
    )


def _await_small_body(route: Route) -> str:
    """Return the rule that waits for a small body, so that it is sent together with its headers.

    A task may answer and close the connection without reading the body, as gunicorn does with an error. That
    resets the connection, and HAProxy drops the answer if it is still forwarding the body at that moment.
    """
    small = f"{{ req.hdr_val(content-length) -m int 1:{MAX_AWAITED_BODY} }}"
    expects = "{ req.hdr(expect) -m found }"
    return f" http-request wait-for-body time {route.idle_timeout:d}s if {small} !{expects}"


def _unanswered(route: Route) -> Iterator[str]:
    """Answer 502 if a task's connection ends without a response. These rules run for each attempt, before the
    response is read. An attempt that may be repeated is left to `retry-on`, and sets `txn.last` for the next.
    """
    yield " tcp-response inspect-delay 24d"
    yield " tcp-response content accept if !{ var(txn.last) -m found } { int(1),set-var(txn.last) -m found }"
    # On a new connection, HAProxy 3.2 and later answer by themselves, even after a reset that the rules below
    # would miss.
    yield ".if version_atleast(3.2)"
    yield " tcp-response content accept if !{ bc_reused } { txn.conn_retries eq 0 }"
    yield ".endif"
    yield " tcp-response content accept if { res.ver -m found }"
    yield f" tcp-response content lua.unanswered {route.idle_timeout:d} if WAIT_END"


def stream_marks() -> Iterator[str]:
    """Yield a frontend's last rules, which mark the responses that may never end."""
    yield " http-response allow if { res.fhdr(content-length) -m found } !{ status 101 }"
    yield f" http-response set-nice {UNBOUNDED}"
    yield (
        f" http-response set-nice {ENDLESS} if {{ status 101 }}"
        " or { res.hdr(content-type) -m beg -i text/event-stream multipart/x-mixed-replace }"
    )
