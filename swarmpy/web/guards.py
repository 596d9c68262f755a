"""Access control: Host, Origin and token checks, and the headers that confine the page.

A credential is never a cookie, because browsers send cookies to every port of a host, and sibling hosts can
set them. The page sends it in a header.
"""

import hmac
import re

from aiohttp import web

from swarmpy.web.upstream import RequestError

WEBSOCKET_PROTOCOL = "swarmpy"
"""A page cannot set headers on a WebSocket, so it offers the token as a second subprotocol."""
SECURITY_HEADERS = {
    "Content-Security-Policy": (
        "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; "
        "base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; "
        "trusted-types 'none'"
    ),
    "Cross-Origin-Opener-Policy": "same-origin",
    "Cross-Origin-Resource-Policy": "same-origin",
    "Referrer-Policy": "no-referrer",
    "X-Content-Type-Options": "nosniff",
    "Cache-Control": "no-store",
}
_CREDENTIAL = re.compile(r"[A-Za-z0-9_-]{1,200}")
_LOOPBACK_HOST = re.compile(r"(127\.0\.0\.1|localhost|\[::1\])(:[0-9]{1,5})?")
"""Any port is accepted, because an SSH tunnel may use a different one."""


def loopback_host(request: web.Request) -> str:
    """Return the request's Host. Raises RequestError for another site's name, as in DNS rebinding."""
    host = request.headers.get("Host", "")
    if not _LOOPBACK_HOST.fullmatch(host):
        raise RequestError(403, "invalid Host header: open the dashboard as 127.0.0.1 or localhost")
    return host


def check_origin(request: web.Request, own: str) -> None:
    """Raise RequestError for a request from a page of another origin."""
    origin = request.headers.get("Origin")
    needs_origin = request.method not in ("GET", "HEAD") or "Upgrade" in request.headers
    if origin != own and (origin is not None or needs_origin):
        raise RequestError(403, "invalid Origin header: only the dashboard's own pages may send requests")


def credential(request: web.Request) -> str:
    """Return the request's token or session, or "" if it has none that could be valid."""
    if offered := request.headers.get("Sec-WebSocket-Protocol"):
        given = offered.rpartition(",")[2].strip()
    else:
        given = request.headers.get("Authorization", "").removeprefix("Bearer ")
    return given if _CREDENTIAL.fullmatch(given) else ""


def check_token(request: web.Request, token: str) -> None:
    """Raise RequestError unless the request has the token."""
    if not hmac.compare_digest(credential(request), token):
        raise RequestError(401, "missing or wrong token: open the URL that `swarmpy dashboard` printed")
