"""Reads the labels of Traefik's Docker and Swarm providers."""

import re
from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

from swarmpy.model import stand_ins
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import ANY_HOST, AUTO, OFF
from swarmpy.model.proxy_labels import traefik_middlewares as middlewares
from swarmpy.model.proxy_labels import traefik_rules
from swarmpy.model.proxy_labels.protection import values_of
from swarmpy.model.proxy_labels.sites import MAX_SITES, Site
from swarmpy.model.proxy_labels.traefik_middlewares import Fields, listed, local_name

_KEY = re.compile(r"traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)", re.IGNORECASE)
_VERSION_1 = re.compile(r"traefik\.(?:[^.]+\.)?frontend\.", re.IGNORECASE)
_ENTRY_POINT = re.compile(r"--entrypoints\.([^.]+)\.http\.(middlewares|tls\.options)=(.+)", re.IGNORECASE)
_PLAIN_ENTRY_POINTS = frozenset({"web", "http"})
"""The usual names of the entry point on port 80."""
_ROUTER_FIELDS = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|tls|tls\.certresolver|tls\.domains.*"
    r"|observability\..*"
)
"""The fields of a router that are understood. Any other, such as `tls.options` or `parentrefs`, can keep
clients out, and becomes a `Gap`.
"""
_NOOP = "noop@internal"
"""Traefik's service that answers by itself. A router that leads to it keeps its path away from every
container.
"""
_HIGHEST = 2**63
_FALSE = ("false", "f", "0")


class _Definition(NamedTuple):
    owner: str
    fields: dict[str, str]


class _Candidate(NamedTuple):
    site: Site
    router: str
    priority: int
    entry_points: frozenset[str] = frozenset()
    """Empty for all."""
    restricts: bool = True
    """Whether it may refuse a request that its rule matches."""
    is_unconditional: bool = False
    """Whether it takes every request below its path."""
    is_exact: bool = False
    redirects_to_https: bool = False


def read(
    labels: Mapping[str, Mapping[str, str]], arguments: Sequence[str], variables: Mapping[str, str]
) -> list[Site]:
    """Return the sites in the labels of a stack's services. `arguments` and `variables` are those of the
    stack's own Traefik.
    """
    enabled = {name: found for name, found in labels.items() if _is_enabled(found)}
    options = [*arguments, *map("=".join, pairwise(arguments))]
    for key, text in variables.items():
        options.append(f"--{key.removeprefix('TRAEFIK_').replace('_', '.')}={text}")
    reader = _Reader(enabled, options)
    candidates = sorted(_serving(list(reader.candidates())), key=lambda one: -one.priority)
    guards = [one for one in candidates if one.restricts]
    sites = [site for one in candidates if one.site.target != _NOOP and (site := _behind(guards, one))]
    for name, found in enabled.items():
        if any(map(_VERSION_1.match, found)):
            sites.append(Site(name).lacking("traefik.frontend", "the labels of Traefik 1 are not read"))
    return sites


def _is_enabled(labels: Mapping[str, str]) -> bool:
    return not any(key.lower() == "traefik.enable" and text.lower() in _FALSE for key, text in labels.items())


def _serving(candidates: Sequence[_Candidate]) -> Iterator[_Candidate]:
    """Leave out the routers that only redirect to HTTPS, with one exception.

    A guarded router of that kind still serves the requests that a load balancer has received over HTTPS. So
    it is kept if its service has no other kind of router, or if its requests would otherwise fall to a router
    for plain HTTP.
    """
    others = [one.site for one in candidates if not one.redirects_to_https]
    served = {site.service for site in others}
    for one in candidates:
        if not one.redirects_to_https:
            yield one
        elif one.site.has_host and one.site.is_guarded:
            modes = {site.route.tls for site in others if routes.serving([site.route], one.site.route)}
            if one.site.service not in served or modes == {OFF}:
                yield one


def _behind(guards: Sequence[_Candidate], candidate: _Candidate) -> Site | None:
    """Return the candidate's site, given the restricting routers in `guards` that may outrank it.

    Traefik chooses a router by priority, but among routes an exact host and a longer path win. So the site is
    left out (None) if a guard takes all of its requests, and gets a gap if a guard takes some of them.
    """
    site = candidate.site
    for first in guards:
        if not _outranks(first, candidate):
            continue
        other = first.site
        is_own = (other.service, other.target) == (site.service, site.target)
        if other.route.covers(site.route.path) and not first.is_exact:
            is_whole = first.is_unconditional and other.has_host and other.target != _NOOP
            if is_whole and (is_own or not candidate.restricts):
                return None
            is_lost = not is_own or other.route.address != site.route.address
        else:
            has_route = is_own or (other.route.host == site.route.host and other.target != _NOOP)
            is_lost = site.route.covers(other.route.path) and not has_route
        is_alike = values_of(other.route) == values_of(site.route) and set(other.gaps) <= set(site.gaps)
        if is_lost and not is_alike:
            site = site.lacking(first.router, "that router takes some of its requests, and may refuse them")
    return site


def _outranks(first: _Candidate, second: _Candidate) -> bool:
    """Return whether `first` gets the requests that both routers match on the host of `second`."""
    if first.priority < second.priority or first.router == second.router or not second.site.has_host:
        return False
    if first.priority == second.priority and first.site.route.address == second.site.route.address:
        return False
    if first.entry_points and second.entry_points and first.entry_points.isdisjoint(second.entry_points):
        return False
    if first.site.route.tls == OFF and second.site.route.tls != OFF:
        return False
    return bool(routes.best_host(second.site.route.host, {first.site.route.host}))


class _Reader:
    """Reads the labels of all of a stack's services together, because any container can use the Traefik
    services and middlewares that another defines.
    """

    def __init__(self, labels: Mapping[str, Mapping[str, str]], arguments: Sequence[str]) -> None:
        self._defined: dict[tuple[str, str], dict[str, _Definition]] = {}
        """By kind and name, and then by the service whose labels have it."""
        for owner, found in labels.items():
            spellings: dict[tuple[str, str], tuple[str, str]] = {}  # in one container, case does not count
            for key, value in sorted(found.items()):
                if match := _KEY.fullmatch(stand_ins.as_word(key)):
                    kind = match[1].lower()
                    name = spellings.setdefault((kind, match[2].lower()), (kind, match[2]))
                    text = value if match[3].lower() == "rule" else stand_ins.as_word(value)
                    owners = self._defined.setdefault(name, {})
                    owners.setdefault(owner, _Definition(owner, {})).fields[match[3].lower()] = text
        self._middlewares: dict[str, Fields] = {}
        for middleware, definitions in self._of_kind("middlewares"):
            first, *others = definitions.values()
            if all(one.fields == first.fields for one in others):
                self._middlewares[middleware] = first.fields
        self._entry_points = list(filter(None, map(_ENTRY_POINT.fullmatch, arguments)))

    def _of_kind(self, kind: str) -> Iterator[tuple[str, dict[str, _Definition]]]:
        for (other, name), owners in self._defined.items():
            if other == kind:
                yield name, owners

    def candidates(self) -> Iterator[_Candidate]:
        count = 0
        for name, routers in self._of_kind("routers"):
            for router in routers.values():
                if count > MAX_SITES:
                    site = Site(router.owner).lacking("routers", "the stack has too many")
                    yield _Candidate(site, "routers", _HIGHEST)
                    continue
                found = list(self._of_router(name, router))
                count += len(found)
                yield from found
                yield from self._sharing(router, found)

    def _sharing(self, router: _Definition, found: Sequence[_Candidate]) -> Iterator[_Candidate]:
        """Yield the router's protections for the other containers that also define its Traefik service. These
        sites have no host, so they do not become routes.
        """
        guarded = [one for one in found if one.restricts]
        for other in self._backends(router):
            for one in (one for one in guarded if one.site.service != other.owner):
                site = one.site._replace(service=other.owner).having(host=ANY_HOST)
                yield one._replace(site=site, restricts=False)

    def _of_router(self, name: str, router: _Definition) -> Iterator[_Candidate]:
        fields = router.fields
        entry_points = {name.lower() for name in listed(fields.get("entrypoints", ""))}
        has_tls = any(key.startswith("tls") and text.lower() not in _FALSE for key, text in fields.items())
        is_plain = bool(entry_points) and entry_points <= _PLAIN_ENTRY_POINTS and not has_tls
        base, references = self._backend(router)
        base = base.having(tls=OFF if is_plain else AUTO)
        references[:0] = listed(fields.get("middlewares", ""))
        for key, text in fields.items():
            if not _ROUTER_FIELDS.fullmatch(key) and (key, text) != ("tls.options", "default"):
                base = base.lacking(key)
        for match in self._entry_points:
            if match[1].lower() in entry_points or not entry_points:
                references[:0] = listed(match[3])
        rule = fields.get("rule", "")
        try:
            terms = traefik_rules.parse(rule) if rule else [traefik_rules.Term()]
        except ValueError as error:
            terms = [traefik_rules.Term()]
            base = base.lacking("rule", str(error))
        priority = fields.get("priority", "")
        rank = int(priority) if re.fullmatch(r"-?[1-9][0-9]{0,18}", priority) else len(rule)
        for term in terms:
            matcher_gaps = _matched(Site(""), term).gaps
            site = middlewares.apply(_matched(base, term), references, self._middlewares)
            restricts = site.route.is_protected or bool(set(site.gaps) - set(matcher_gaps))
            if term.is_exact and not site.route.is_protected:
                site = site.lacking("Path", "a route also serves all that is below its path")
            only_redirects = is_plain and site.route.tls != OFF and not site.route.redirect
            if site.route.redirect:
                site = site._replace(target="")
            elif site.target == _NOOP:
                site = site.lacking(_NOOP)
                restricts = not only_redirects and not (is_plain and references)
            elif site.target.endswith("@internal"):
                continue
            is_elsewhere = bool(term.host) and "*" not in term.host and not site.has_host
            yield _Candidate(
                site,
                name,
                rank,
                frozenset(entry_points),
                restricts=restricts and not is_elsewhere,
                is_unconditional=not (matcher_gaps or term.is_exact),
                is_exact=term.is_exact,
                redirects_to_https=only_redirects,
            )

    def _backends(self, router: _Definition) -> list[_Definition]:
        """Return each definition of the Traefik service that the router leads to. The one in the router's own
        labels comes first.
        """
        names = [local_name(router.fields.get("service", ""))]
        if not names[0]:
            names = [name for name, same in self._of_kind("services") if router.owner in same]
        found = [one for name in names for one in self._defined.get(("services", name), {}).values()]
        return sorted(found, key=lambda one: one.owner != router.owner)

    def _backend(self, router: _Definition) -> tuple[Site, list[str]]:
        """Return a site for the Traefik service that the router leads to, and that service's middlewares."""
        found = self._backends(router)
        if not found:
            return Site(router.owner, target=local_name(router.fields.get("service", ""))), []
        site = Site(found[0].owner)
        if len(found) > 1 and sum(one.owner == router.owner for one in found) != 1:
            return site.lacking("service", "the router could lead to several"), []
        fields = found[0].fields
        for key, text in fields.items():
            if key == "loadbalancer.server.port":
                site = site.with_option(key, "port", [text], "it is no port")
            elif key == "loadbalancer.server.scheme":
                site = site.with_option(key, "protocol", [text])
            elif key.startswith("loadbalancer.sticky"):
                site = site.having(sticky=site.route.sticky or text.lower() not in _FALSE)
            elif key == "loadbalancer.server.url":
                site = site.towards(key, text)
            elif key != "middlewares" and not key.startswith("loadbalancer."):
                site = site._replace(target=key)
        return site, listed(fields.get("middlewares", ""))


def _matched(site: Site, term: traefik_rules.Term) -> Site:
    site = site.on_host(term.host)
    if term.path:
        site = site.at_prefix("PathPrefix", term.path)
    if term.is_exact:
        site = site.having(match=())
    for name in term.others:
        site = site.lacking(name, "routes match only a host and a path")
    return site
