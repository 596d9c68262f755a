"""The rules of `forward-auth`. Pure.

HAProxy's rules cannot send a second request, so forward_auth.lua does. It sends it to the frontend FRONTEND,
which leads to a backend for the authenticating service. That backend is like a route's: it balances, reuses
connections, drains and holds. A request goes on only if the script has set `txn.authorized`, so an error in
the script, or an HAProxy without Lua, admits nobody.
"""

import re
from collections.abc import Iterator
from importlib import resources

from swarmpy.features.routes.adapter.proxy.syntax import with_lua, word
from swarmpy.model.labels.forward_auth import spelling
from swarmpy.model.labels.routes import Route
from swarmpy.model.routes import AUTH_TIMEOUT, Backend

FRONTEND, SCRIPT_FILE = "forward-auth", "forward_auth.lua"
SCRIPT = resources.files(__package__).joinpath(SCRIPT_FILE).read_text()
BACKEND_HEADER = "x-forwarded-backend"
"""Names the backend in a request to FRONTEND. No client can set it, because the proxy removes every
X-Forwarded header that a client sends.
"""
HEADER_ROOM = 16_384
"""Bytes of each buffer that stay free for the service's headers, even while an upload fills the rest."""


def global_lines(directory: str, max_body: int) -> list[str]:
    """Return the lines that load the script. `max_body` limits the body of a refusal, with its headers."""
    return [
        f" tune.maxrewrite {HEADER_ROOM:d}",
        f" setenv AUTH_SOCKET unix@{directory}/run/{FRONTEND}.sock",
        f" setenv AUTH_MAX_RESPONSE {max_body:d}",
        *with_lua([f" lua-load {directory}/{SCRIPT_FILE}"]),
    ]


def frontend(directory: str) -> Iterator[str]:
    """Yield the start of the section for the script's requests. It sets the variables that backends read."""
    yield f"frontend {FRONTEND}"
    yield f" bind unix@{directory}/run/{FRONTEND}.sock"
    # Without addresses, version 2.6 drops the state that a backend sends to RESUME in the PROXY protocol.
    yield " http-request set-src ipv4(127.0.0.1)"
    yield " http-request set-dst ipv4(127.0.0.1)"
    yield " http-request set-var(txn.start) date(0,ms)"
    yield " http-request set-var(txn.host) req.fhdr(host),field(1,:)"
    yield f" http-request set-var(txn.route) req.fhdr({BACKEND_HEADER})"
    yield f" http-request del-header {BACKEND_HEADER}"


def connection_reuse(backend: Backend) -> list[str]:
    """Return the setting that makes the authenticating service's backend always reuse connections.

    Each of the script's requests is the first on its own connection, so by default HAProxy would open a new
    connection to the service for it. These requests are safe to repeat if the reused connection was just
    being closed.
    """
    return [" http-reuse always"] if backend.is_authenticator else []


def rules(backend: Backend, unavailable: str) -> Iterator[str]:
    """Yield a route's rules. `unavailable` is the rule that answers if the service has not decided."""
    route = backend.route
    if route.forward_auth is None:
        return
    yield " http-request set-var(txn.reason) str(auth-failed)"
    if backend.authenticator:  # otherwise the script may not be loaded
        ask = f" http-request lua.forward_auth {_arguments(backend.authenticator, route)}"
        yield from with_lua(
            [ask, " http-response lua.add_auth_cookies if { var(txn.auth_cookies) -m found }"]
        )
    yield " http-request deny deny_status 400 if { var(txn.reason) -m str left }"
    yield f"{unavailable} unless {{ var(txn.authorized) -m found }}"
    yield " http-request unset-var(txn.reason)"


def identity_rules(backend: Backend) -> Iterator[str]:
    """Yield the rules that replace a client's identity headers. A task cannot tell which route a request
    took, so every route of the service removes them.
    """
    auth = backend.route.forward_auth
    passed = auth.headers if auth else ()
    if removed := sorted({*map(spelling, passed), *backend.identity_headers}):
        names = "|".join(word(name).replace("-", "[^a-z0-9]") for name in removed)
        yield f" http-request del-header '^({names})$' -m reg"
        # Another proxy inside the task would drop the headers that the Connection header names.
        yield f" http-request del-header connection if {{ req.hdr(connection) -i -m reg '^({names})$' }}"
    for number, name in enumerate(passed, 1):
        value = f"var(txn.identity{number})"
        yield f" http-request add-header {word(name)} %[{value}] if {{ {value} -m found }}"


def _arguments(authenticator: str, route: Route) -> str:
    """Return the arguments of the script's action. None may be empty."""
    auth = route.forward_auth
    assert auth is not None
    word(re.sub("[?=&%]", "", auth.target))  # inside the quotes, these four are safe too
    timeout = route.hold_timeout + AUTH_TIMEOUT + 5  # the backend's own timeouts come first
    headers = ",".join(word(name.lower()) for name in auth.headers) or ","
    password = "password" if route.basic_auth else "-"
    return f"{headers} {word(authenticator)} {timeout:d} {word(auth.authority)} '{auth.target}' {password}"
