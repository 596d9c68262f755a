"""The rules for ACME's HTTP-01 challenges. Pure.

The proxy answers the cluster's own tokens. Any other token goes to the service of the host's root route,
which may get a certificate of its own, as a mail server does. On a host without such a route, the proxy
answers every token.

A node whose daemon is down does not learn the cluster's tokens. So on a host with `tls=auto`, if the service
turns out not to have a token, the proxy answers that token as if it were the cluster's.
"""

from collections.abc import Iterator

from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.labels.routes import AUTO, Route
from swarmpy.model.routes import SELF_CHECK_PREFIX, ProxyConfig

HOSTS_FILE = "acme.map"
"""The hosts with `tls=auto`, each with the tokens that the proxy answers. It changes at run time."""
_ALL, _UNCLAIMED = "all", "unclaimed"
_MIN_TOKEN_LENGTH = 22
"""A CA's token has at least 128 bits."""
TOKENS_FILE = "tokens.map"
"""The cluster's own tokens. It changes at run time."""
FOREIGN = "{ var(txn.foreign_token) -m found }"
"""The condition that a request asks for a token that is not the cluster's."""
_PATH = "{ path -m reg '^/[.]well-known/acme-challenge/[A-Za-z0-9_-]+$' }"
_ANSWER = "return status 200 content-type text/plain lf-string"
_KEPT_HEADERS = "host|accept|user-agent|content-length|x-request-id|x-real-ip|x-forwarded-(for|host|proto)"


def takes_foreign(route: Route) -> bool:
    """Return whether the route's service gets the tokens that are not the cluster's."""
    return route.path == "/" and not route.host.startswith("*") and not route.redirect


def hosts(config: ProxyConfig) -> dict[str, str]:
    """Return the entries of HOSTS_FILE."""
    routes = [route for backend in config.backends for route in backend.routes]
    if dashboard := config.settings.dashboard_route:
        routes.append(dashboard)
    shared: set[str] = set()
    if config.acme_tokens is not None:
        shared = {route.host for one in config.backends if takes_foreign(one.route) for route in one.routes}
    return {word(one.host): _UNCLAIMED if one.host in shared else _ALL for one in routes if one.tls == AUTO}


def tokens(config: ProxyConfig) -> dict[str, str]:
    """Return the entries of TOKENS_FILE."""
    return {f"token:{word(token)}": "1" for token in sorted(config.acme_tokens or ())}


def frontend_rules(directory: str, thumbprint: str) -> Iterator[str]:
    """Yield the rules that answer the cluster's tokens, and mark a plain GET of another as FOREIGN."""
    yield f" http-request set-var(txn.token) path,field(-1,/) if {_PATH}"
    is_challenge = "{ var(txn.token) -m found }"
    yield f" acl own_token var(txn.token) -m beg {SELF_CHECK_PREFIX}"
    yield f" acl own_token str(token:),concat(,txn.token),map_str({directory}/{TOKENS_FILE}) -m found"
    answered = f"var(txn.host),map_str({directory}/{HOSTS_FILE})"
    yield f" acl own_token {answered} -m str {_ALL}"
    if thumbprint:
        key = f"%[var(txn.token)].{word(thumbprint)}"
        yield f" http-request {_ANSWER} {key} if {is_challenge} own_token"
        is_from_ca = f"{{ var(txn.token),length ge {_MIN_TOKEN_LENGTH} }}"
        yield f" http-request set-var-fmt(txn.own_key) {key} if {is_from_ca} {{ {answered} -m found }}"
    is_plain = "{ method GET } { req.body_size eq 0 } !{ var(txn.upload) -m found }"
    yield f" http-request set-var(txn.foreign_token) int(1) if {is_challenge} {is_plain}"


def backend_rules(route: Route) -> Iterator[str]:
    """Yield the rules that pass a FOREIGN request to a task, without its query and without any header that
    could identify a user or select a page.

    An application may answer any path with its front page. So a protected route returns only a body that
    looks like a key authorization, and none of the application's headers.
    """
    yield f" http-request set-pathq %[path] if {FOREIGN}"
    yield f" http-request del-header '^(?!({_KEPT_HEADERS})$)' -m reg if {FOREIGN}"
    yield f" http-request allow if {FOREIGN}"
    is_key = r"{ status 200 } { res.body -m reg '^[A-Za-z0-9._-]{1,256}\s*$' }"
    has_key = "{ var(txn.key) -m found }"
    yield f" http-response wait-for-body time 2s if {FOREIGN}"
    yield f" http-response set-var(txn.key) res.body,regsub([^A-Za-z0-9._-],,g) if {FOREIGN} {is_key}"
    is_unclaimed = f"{FOREIGN} {{ var(txn.own_key) -m found }} !{has_key} !{{ status 204 }}"
    if not route.is_protected:  # the CA follows a redirect
        is_unclaimed += " !{ res.fhdr(location) -m sub /.well-known/acme-challenge/ }"
    yield f" http-response {_ANSWER} %[var(txn.own_key)] if {is_unclaimed}"
    if route.is_protected:
        yield f" http-response {_ANSWER} %[var(txn.key)] if {has_key}"
        yield f" http-response return status 204 if {FOREIGN} {{ status 204 }}"
        yield f" http-response return status 404 if {FOREIGN}"
