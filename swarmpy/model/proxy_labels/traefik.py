"""Reads the labels of Traefik's Docker and Swarm providers."""

import re
from collections.abc import Iterator, Mapping, Sequence
from typing import NamedTuple

from swarmpy.model import stand_ins
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import AUTO, OFF
from swarmpy.model.proxy_labels import traefik_middlewares as middlewares
from swarmpy.model.proxy_labels import traefik_rules
from swarmpy.model.proxy_labels.sites import MAX_SITES, Site
from swarmpy.model.proxy_labels.traefik_middlewares import Fields, listed, local_name

_KEY = re.compile(r"traefik\.http\.(routers|services|middlewares)\.([^.]+)\.(.+)", re.IGNORECASE)
_VERSION_1 = re.compile(r"traefik\.(?:[^.]+\.)?frontend\.", re.IGNORECASE)
_ENTRY_POINT = re.compile(r"--entrypoints\.([^.]+)\.http\.(middlewares|tls\.options)=(.+)", re.IGNORECASE)
_PLAIN_ENTRY_POINTS = frozenset({"web", "http"})
"""The usual names of the one on port 80."""
_ROUTER_FIELDS = re.compile(
    r"rule|rulesyntax|entrypoints|middlewares|service|priority|tls|tls\.certresolver|tls\.domains.*"
    r"|observability\..*"
)
"""The others, such as `tls.options` and `parentrefs`, can keep clients out."""
_FALSE = ("false", "f", "0")


class _Definition(NamedTuple):
    owner: str
    fields: dict[str, str]


class _Candidate(NamedTuple):
    site: Site
    priority: int
    entry_points: str
    is_unconditional: bool
    """Whether it takes every request below its path."""
    redirects_to_https: bool = False


def read(labels: Mapping[str, Mapping[str, str]], arguments: Sequence[str] = ()) -> list[Site]:
    """Return the sites in the labels of a stack's services. `arguments` are those of its own Traefik."""
    enabled = {name: found for name, found in labels.items() if _is_enabled(found)}
    reader = _Reader(enabled, arguments)
    candidates = sorted(_serving(list(reader.candidates())), key=lambda one: -one.priority)
    sites = [one.site for one in candidates if not any(_hides(other, one) for other in candidates)]
    for name, found in enabled.items():
        if any(map(_VERSION_1.match, found)):
            sites.append(Site(name).lacking("traefik.frontend", "the labels of Traefik 1 are not read"))
    return sites


def _is_enabled(labels: Mapping[str, str]) -> bool:
    return not any(key.lower() == "traefik.enable" and text.lower() in _FALSE for key, text in labels.items())


def _serving(candidates: Sequence[_Candidate]) -> Iterator[_Candidate]:
    """Leave out the routers that redirect to HTTPS. One that is guarded counts if its service has no other
    kind, because it serves the requests that a load balancer has received over HTTPS.
    """
    served = {one.site.service for one in candidates if not one.redirects_to_https}
    for one in candidates:
        is_only_guard = one.site.service not in served and one.site.has_host and one.site.is_guarded
        if is_only_guard or not one.redirects_to_https:
            yield one


def _hides(first: _Candidate, second: _Candidate) -> bool:
    """Return whether a protected router outranks an open one, whose longer path would win among routes."""
    if first.priority <= second.priority or first.entry_points != second.entry_points:
        return False
    if not (first.is_unconditional and first.site.is_guarded) or second.site.is_guarded:
        return False
    return first.site.has_host and routes.serving([first.site.route], second.site.route) is not None


class _Reader:
    """Any container can use the services and middlewares that another defines."""

    def __init__(self, labels: Mapping[str, Mapping[str, str]], arguments: Sequence[str]) -> None:
        self._defined: dict[tuple[str, str], dict[str, _Definition]] = {}
        """By kind and name, and then by the service whose labels have it."""
        for owner, found in labels.items():
            for key, value in found.items():
                if match := _KEY.fullmatch(stand_ins.as_word(key)):
                    text = value if match[3].lower() == "rule" else stand_ins.as_word(value)
                    owners = self._defined.setdefault((match[1].lower(), match[2]), {})
                    owners.setdefault(owner, _Definition(owner, {})).fields[match[3].lower()] = text
        self._middlewares: dict[str, Fields] = {}
        for name, definitions in self._of_kind("middlewares"):
            if all(one.fields == definitions[0].fields for one in definitions):
                self._middlewares[name] = definitions[0].fields
        self._entry_points = list(filter(None, map(_ENTRY_POINT.fullmatch, arguments)))

    def _of_kind(self, kind: str) -> Iterator[tuple[str, list[_Definition]]]:
        for (other, name), owners in self._defined.items():
            if other == kind:
                yield name, list(owners.values())

    def candidates(self) -> Iterator[_Candidate]:
        count = 0
        for _, routers in self._of_kind("routers"):
            for router in routers:
                if count > MAX_SITES:
                    site = Site(router.owner).lacking("routers", "the stack has too many")
                    yield _Candidate(site, 0, "", is_unconditional=False)
                    continue
                found = list(self._of_router(router))
                count += len(found)
                yield from found

    def _of_router(self, router: _Definition) -> Iterator[_Candidate]:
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
            site = middlewares.apply(_matched(base, term), references, self._middlewares)
            if term.is_exact and not site.route.is_protected:
                site = site.lacking("Path", "a route also serves all that is below its path")
            only_redirects = is_plain and site.route.tls != OFF and not site.route.redirect
            is_internal = fields.get("service", "").endswith("@internal") and not site.route.redirect
            if not is_internal:
                is_unconditional = not (term.others or term.is_exact)
                yield _Candidate(site, rank, ",".join(sorted(entry_points)), is_unconditional, only_redirects)

    def _backend(self, router: _Definition) -> tuple[Site, list[str]]:
        """Return a site for the service that the router leads to, and that one's middlewares."""
        if name := local_name(router.fields.get("service", "")):
            owners = self._defined.get(("services", name), {})
            found = [owners[router.owner]] if router.owner in owners else list(owners.values())
        else:
            found = [
                one for _, same in self._of_kind("services") for one in same if one.owner == router.owner
            ]
        site = Site(found[0].owner if found else router.owner)
        if len(found) > 1:
            return site.lacking("service", "the router could lead to several"), []
        if not found:
            is_foreign = "@" in name and not name.endswith("@internal")
            return site.lacking(name, "the stack's labels do not define it") if is_foreign else site, []
        fields = found[0].fields
        for key, text in fields.items():
            if key == "loadbalancer.server.port":
                site = site.with_option(key, "port", [text], "it is no port")
            elif key == "loadbalancer.server.scheme":
                site = site.with_option(key, "protocol", [text])
            elif key.startswith("loadbalancer.sticky"):
                site = site.having(sticky=site.route.sticky or text.lower() not in _FALSE)
            elif key == "loadbalancer.server.url" or not key.startswith(("loadbalancer.", "middlewares")):
                site = site.lacking(key)
        return site, listed(fields.get("middlewares", ""))


def _matched(site: Site, term: traefik_rules.Term) -> Site:
    site = site.on_host(term.host)
    if term.path:
        site = site.with_option("PathPrefix", "path", [term.path], "a route cannot have that path")
    for name in term.others:
        site = site.lacking(name, "routes match only a host and a path")
    return site
