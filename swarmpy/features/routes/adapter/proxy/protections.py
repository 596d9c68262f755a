"""The rules that ask for a route's password, and that keep a protected route out of shared caches. Pure."""

import hmac
from collections.abc import Iterator

from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.labels.routes import Route
from swarmpy.model.routes import Backend

COOKIE = "swarmpy-clone"
COOKIE_SECONDS = 365 * 24 * 3600


def password_rules(backend: Backend) -> Iterator[str]:
    """Yield the rules of `basic-auth`. On a clone's route, a user who gives the password gets a cookie that
    takes its place, so that the application can use the Authorization header itself.
    """
    route = backend.route
    ask = f" http-request auth realm {word(route.host)} unless"
    has_password = f"{{ http_auth({word(backend.name)}) }}"
    if not backend.cookie_key:
        yield f"{ask} {has_password}"
        return
    cookies = {entry.partition(":")[0]: _cookie(backend, entry) for entry in route.basic_auth}
    yield from (f" acl has_cookie req.cook({COOKIE}) -m str {value}" for value in cookies.values())
    yield f"{ask} has_cookie or {has_password}"
    for user, value in cookies.items():
        is_user = f"{{ http_auth_user -m str -- {word(user)} }}"
        yield f" http-request set-var(txn.cookie) str({value}) if !has_cookie {is_user}"
    secure = "; Secure" if route.is_https_only else ""
    cookie = f"{COOKIE}=%[var(txn.cookie)]; Path=/; Max-Age={COOKIE_SECONDS}; HttpOnly; SameSite=Lax{secure}"
    yield f" http-after-response add-header Set-Cookie '{cookie}' if {{ var(txn.cookie) -m found }}"


def _cookie(backend: Backend, entry: str) -> str:
    """Return the cookie's value for a USER:HASH entry. It is valid for one host, and for that password."""
    message = f"{backend.route.host} {entry}".encode()
    return hmac.digest(backend.cookie_key.encode(), message, "sha256")[:16].hex()


def cache_rules(route: Route) -> Iterator[str]:
    """Yield the rules that make responses private, because a CDN would serve its copy to anyone."""
    if not route.is_private:
        return
    rule = " http-after-response"
    yield f"{rule} del-header surrogate-control"
    yield f"{rule} del-header cdn-cache-control -m end"
    yield f"{rule} replace-value cache-control '(?i)^(public|s-maxage|private) *(=.*)?$' private"
    yield f"{rule} replace-header cache-control '^(.*private.*), *private(.*)$' '\\1\\2'"
    is_private = "{ res.hdr(cache-control) -m str private }"
    yield f"{rule} replace-header cache-control '^(.+)$' '\\1, private' unless {is_private}"
    yield f"{rule} set-header Cache-Control private unless {is_private}"
