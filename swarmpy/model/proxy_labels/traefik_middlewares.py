"""Applies Traefik's middlewares to a site."""

import re
from collections.abc import Callable, Iterable, Mapping

from swarmpy.model.labels.routes import AUTO
from swarmpy.model.proxy_labels.sites import Site
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

Fields = Mapping[str, str]
"""The labels of a router, service or middleware, by the rest of their keys in lower case."""
MAX_MIDDLEWARES = 50
"""The most middlewares that are applied for one router, including those in its chains."""
_REDIRECT = re.compile(
    r"\^?https?\??://(?P<optional>\(\?:www\\?\.\)\?)?(?P<host>[a-z0-9.\\-]*)(?P<slash>/?)\(\.[*+]\)\$?"
)
_TARGET = re.compile(r"https?://(?P<host>[a-z0-9.-]*)(?P<slash>/?)\$(?:1|\{1\})")


def listed(text: str) -> list[str]:
    """Return the items of a label that is a list."""
    return [item.strip() for item in text.split(",") if item.strip()]


def local_name(reference: str) -> str:
    """Return the name under which labels define a middleware or service."""
    return reference.removesuffix("@docker").removesuffix("@swarm")


def apply(site: Site, references: Iterable[str], defined: Mapping[str, Fields]) -> Site:
    """Return the site with these middlewares applied. Each one that cannot be applied in full becomes
    a gap.
    """
    pending = list(references)
    for _ in range(MAX_MIDDLEWARES):
        if not pending:
            break
        name = local_name(pending.pop(0))
        fields = defined.get(name)
        if fields is None:
            site = site.lacking(name, "the stack's labels do not define it once")
        elif fields.keys() == {"chain.middlewares"}:
            pending[:0] = listed(fields["chain.middlewares"])
        else:
            site = _apply_one(site, name, fields)
    return site.lacking(pending[0], "the chain is too long") if pending else site


def _apply_one(site: Site, name: str, fields: Fields) -> Site:
    kind = min(fields).partition(".")[0]
    function, known = _KINDS.get(kind, (None, ()))
    if function is None:
        return site.lacking(name, f"routes have no {_printable(kind)}")
    if unknown := fields.keys() - {kind, *(f"{kind}.{key}" for key in known)}:
        site = site.lacking(name, f"routes have no {_printable(min(unknown))}")
    return function(site, name, {key.removeprefix(f"{kind}."): value for key, value in fields.items()})


def _printable(key: str) -> str:
    return re.sub(r"[^a-z0-9.-]", "?", key[:60])


def _basic_auth(site: Site, name: str, fields: Fields) -> Site:
    if "users" not in fields:
        return site.lacking(name, "its users are not in the labels")
    return site.with_users(name, listed(fields["users"]))


def _forward_auth(site: Site, name: str, fields: Fields) -> Site:
    address = fields.get("address", "")
    value = " ".join((address, *listed(fields.get("authresponseheaders", ""))))
    reason = "forward-auth takes only a service's name as its host, and no header that the proxy sets"
    return site.with_option(name, "forward-auth", [value] if address else [], reason)


def _allow_list(site: Site, name: str, fields: Fields) -> Site:
    return site.with_networks(name, listed(fields.get("sourcerange", "")))


def _rate_limit(site: Site, name: str, fields: Fields) -> Site:
    if fields.get("average", "0") == "0":
        return site
    period = fields.get("period", "1s")
    try:
        length = parse_duration(f"{period}s" if period.isdecimal() else period)
    except ValueError:
        length = 0
    values = [f"{fields['average']}/{unit}" for unit in "smh" if NANOSECONDS[unit] == length]
    return site.with_option(name, "rate-limit", values, "its period is not a second, a minute or an hour")


def _strip_prefix(site: Site, name: str, fields: Fields) -> Site:
    own = site.route.path.rstrip("/")
    prefixes = (prefix.rstrip("/") for prefix in listed(fields.get("prefixes", "")))
    related = [prefix for prefix in prefixes if own.startswith(prefix) or prefix.startswith(own)]
    if related[:1] == [own] and not site.route.strip_path:
        return site.having(strip_path=bool(own))
    return site.lacking(name, "a route strips only its own path") if related else site


def _headers(site: Site, name: str, fields: Fields) -> Site:
    seconds = fields.get("stsseconds", "0")
    return site if seconds == "0" else site.with_option(name, "hsts", [f"{seconds}s"])


def _redirect_scheme(site: Site, name: str, fields: Fields) -> Site:
    if fields.get("scheme") != "https" or fields.get("port", "443") != "443":
        return site.lacking(name, "routes redirect only to their own port for HTTPS")
    return site.having(tls=AUTO)


def _redirect_regex(site: Site, name: str, fields: Fields) -> Site:
    """Apply a `redirectregex` that has one of the known forms for a redirect to another host.

    The user's expression is never run, because that could take any amount of time.
    """
    source = _REDIRECT.fullmatch(fields.get("regex", ""))
    target = _TARGET.fullmatch(fields.get("replacement", ""))
    if source is None or target is None or source["slash"] != target["slash"]:
        return site.lacking(name, "a route redirects only to another host, with the same path")
    host = site.route.host.removeprefix("www.") if source["optional"] else site.route.host
    prefix = source["host"].replace("\\", "")
    if not host.startswith(prefix) or (source["slash"] and host != prefix):
        return site
    other = target["host"] + host.removeprefix(prefix)
    if other == site.route.host or not site.has_host:
        return site
    if "*" in other:
        return site.lacking(name, "a route redirects only to one host")
    return site.with_option(name, "redirect", [other])


def _compress(site: Site, _name: str, fields: Fields) -> Site:
    return site.having(compress=fields.get("compress", "").lower() != "false")


def _retry(site: Site, _name: str, _fields: Fields) -> Site:
    """Routes retry anyway."""
    return site


_KINDS: dict[str, tuple[Callable[[Site, str, Fields], Site], tuple[str, ...]]] = {
    "basicauth": (_basic_auth, ("users", "realm", "removeheader")),
    "forwardauth": (
        _forward_auth,
        (
            *("address", "authresponseheaders", "addauthcookiestoresponse", "trustforwardheader"),
            *("preservelocationheader", "maxresponsebodysize", "headerfield", "tls.insecureskipverify"),
        ),
    ),
    "ipallowlist": (_allow_list, ("sourcerange", "rejectstatuscode")),
    "ipwhitelist": (_allow_list, ("sourcerange",)),
    "ratelimit": (_rate_limit, ("average", "period", "burst")),
    "stripprefix": (_strip_prefix, ("prefixes", "forceslash")),
    "headers": (_headers, ("stsseconds",)),
    "redirectscheme": (_redirect_scheme, ("scheme", "permanent", "port")),
    "redirectregex": (_redirect_regex, ("regex", "replacement", "permanent")),
    "compress": (_compress, ("excludedcontenttypes", "minresponsebodybytes", "encodings")),
    "retry": (_retry, ("attempts", "initialinterval")),
}
"""By kind of middleware, the function that applies it, and its accepted fields. Each field is either applied,
or makes no difference to who is served.
"""
