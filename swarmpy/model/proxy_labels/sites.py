"""What the readers of all proxies return."""

import re
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from ipaddress import ip_network
from typing import Any, NamedTuple

from swarmpy.model import stand_ins
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import ANY_HOST, BELOW, OFF, PREFIX, Route

MAX_NAME_LENGTH = 100
MAX_SITES = 500
"""The most sites that are read for one service. Any further sites become a single `Gap`."""
UNSUPPORTED = "routes have no such option"
_UPSTREAM = re.compile(r"(?:(https?|h2c)://)?([\w-]{1,63})(?::([0-9]+))?/?")


class Gap(NamedTuple):
    """A middleware, matcher, directive or variable that no route can apply, and why."""

    name: str
    reason: str = UNSUPPORTED


def gap(name: str, reason: str = UNSUPPORTED) -> Gap:
    """Return a gap whose name can be printed, and given to `swarmpy set`."""
    return Gap(re.sub(r"[^!-~]", "?", name[:MAX_NAME_LENGTH]) or "?", reason)


class Site(NamedTuple):
    """One address at which a proxy serves a service. Its host is ANY_HOST if the labels name none."""

    service: str
    route: Route = Route(ANY_HOST)
    gaps: tuple[Gap, ...] = ()
    target: str = ""
    """The name to which the labels of `service` send the requests, if that may be another service."""

    @property
    def has_host(self) -> bool:
        """Whether the labels name a host, so that the site can become a route."""
        return self.route.host != ANY_HOST

    @property
    def is_guarded(self) -> bool:
        """Whether the proxy may refuse some clients."""
        return self.route.is_protected or bool(self.gaps)

    def having(self, **fields: Any) -> Site:
        """Return the site with these values for fields of its route."""
        return self._replace(route=self.route._replace(**fields))

    def lacking(self, name: str, reason: str = UNSUPPORTED) -> Site:
        """Return the site with one more gap."""
        return self._replace(gaps=tuple(dict.fromkeys((*self.gaps, gap(name, reason)))))

    def with_option(self, name: str, key: str, values: Iterable[str], reason: str = UNSUPPORTED) -> Site:
        """Return the site with the route option `key` set to `values`. If they are not valid for a route,
        return the site with the gap `name` instead.
        """
        pairs = [(key, value) for value in values]
        field = key.replace("-", "_")
        is_lift = (key, routes.RESTRICTIONS.get(key)) in pairs
        if key in routes.PROTECTIONS and getattr(self.route, field):
            return self.lacking(name, f"a route has only one {key}")
        if pairs and not is_lift:
            with suppress(ValueError):
                return self.having(**{field: getattr(routes.from_options([("host", "a"), *pairs]), field)})
        if any(stand_ins.occurs_in(value) for _, value in pairs):
            # The reason quotes a stand-in value, so that it is recognized as coming from a missing variable
            # and is not reported.
            reason = f"its value is {stand_ins.for_variable('', '')}"
        return self.lacking(name, reason)

    def with_users(self, name: str, entries: Iterable[str]) -> Site:
        """Return the site with `basic-auth` for these USER:HASH entries."""
        reason = "routes take only hashes from 'openssl passwd -6', or bcrypt up to cost 8"
        return self.with_option(name, "basic-auth", entries, reason)

    def with_networks(self, name: str, texts: Iterable[str]) -> Site:
        """Return the site restricted to clients from these networks. An address with a prefix length stands
        for its whole network.
        """
        networks = list(texts)
        with suppress(ValueError):
            networks = [str(ip_network(text, strict=False)) for text in networks]
        return self.with_option(name, "allow", networks, "its networks are not valid")

    def at_prefix(self, name: str, text: str) -> Site:
        """Return the site restricted to the paths that begin with `text`."""
        site = self.with_option(name, "path", [text], "a route cannot have that path")
        return site.having(match=prefix_match(text)) if site.route.path != "/" else site

    def towards(self, name: str, upstream: str) -> Site:
        """Return the site with the target `upstream`, in the form [SCHEME://]HOST[:PORT]. If it has any other
        form, the target is `name`.
        """
        match = _UPSTREAM.fullmatch(upstream)
        if match is None:
            return self._replace(target=name)
        site = self._replace(target=match[2]).having(protocol=match[1] or "http")
        port = match[3] or ("443" if match[1] == "https" else "80")
        return site.with_option(name, "port", [port], "its port is not valid")

    def on_host(self, text: str) -> Site:
        """Return the site on this host. If no route can have that host, as with an IP address, the site is
        unchanged.
        """
        with suppress(ValueError):
            return self.having(host=routes.parse_host(text))
        return self


def prefix_match(text: str) -> tuple[str, ...]:
    """Return `Route.match` for the paths that begin with these characters."""
    return (BELOW,) if text.endswith("/") else (PREFIX,)


def widest(matches: Sequence[tuple[str, ...]]) -> tuple[str, ...]:
    """Return the `Route.match` that matches every request that any of `matches` does."""
    found = {value for match in matches for value in match}
    if not all(BELOW in match for match in matches):
        found.discard(BELOW)
    return tuple(sorted(found))


def combined(sites: Iterable[Site]) -> list[Site]:
    """Merge the sites that have the same service and address, with the protections and gaps of them all.

    A site for plain HTTP is dropped if there is one for HTTPS, because the route redirects to HTTPS.
    """
    groups: dict[tuple[str, str], list[Site]] = {}
    for site in sites:
        groups.setdefault((site.service, site.route.address), []).append(site)
    result = []
    for group in groups.values():
        candidates = [site for site in group if site.route.tls != OFF] or group
        first, *others = sorted(candidates, key=lambda site: bool(site.route.redirect))
        for other in others:
            gaps = tuple(dict.fromkeys(first.gaps + other.gaps))
            first = first._replace(route=routes.inherit(first.route, other.route), gaps=gaps)
            if other.route.redirect and not first.route.redirect:
                first = first.lacking("redirect", "a route cannot both redirect and serve")
        result.append(first.having(match=widest([site.route.match for site in candidates])))
    return _with_one_certificate(list(_with_needed_match(result)))


def _with_needed_match(sites: list[Site]) -> Iterator[Site]:
    """Keep `match` only where it is needed: where matching by whole segments would take a request away from a
    guarded site.
    """
    guarded = [site.route for site in sites if site.is_guarded]
    for site in sites:
        route = site.route
        needed = [value for value in route.match if value != BELOW and site.is_guarded]
        above = (one for one in guarded if len(one.path) < len(route.path) and one.covers(route.path))
        if BELOW in route.match and any(routes.best_host(route.host, {one.host}) for one in above):
            needed.append(BELOW)
        yield site.having(match=tuple(needed))


def _with_one_certificate(sites: list[Site]) -> list[Site]:
    """Give each host one value of `tls`. No public authority certifies localhost."""
    modes = {site.route.host: site.route.tls for site in sites if site.route.tls != OFF}
    for host in modes:
        if host.rpartition(".")[2] == "localhost":
            modes[host] = routes.INTERNAL
    return [site.having(tls=modes.get(site.route.host, OFF)) for site in sites]
