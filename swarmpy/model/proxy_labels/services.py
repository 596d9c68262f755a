"""Reads the sites of a stack's services, and recognizes the other proxies themselves."""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

from swarmpy.model.images import repository_of
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.routes import Route
from swarmpy.model.proxy_labels import caddy, nginx, traefik
from swarmpy.model.proxy_labels.sites import Site, combined
from swarmpy.model.specs import ServiceSpec
from swarmpy.model.text_cache import text_cache

NETWORK_LABELS = ("traefik.docker.network", "traefik.swarm.network", "caddy_ingress_network")
_HINT = re.compile(r"traefik\.|\"caddy|VIRTUAL_HOST", re.IGNORECASE)
_PROGRAMS = ("traefik", "caddy-docker-proxy", "nginx-proxy")
_COMPANIONS = ("acme-companion", "letsencrypt-nginx-proxy-companion")


@text_cache
def may_have_sites(text: str) -> bool:
    """Return whether the JSON of a spec may have sites. False is certain, and this is much cheaper than
    `read`.
    """
    return _HINT.search(text) is not None


def is_proxy(spec: ServiceSpec) -> bool:
    """Return whether a service runs one of the three proxies, or the program that gets its certificates."""
    return repository_of(spec.task_template.container.image).rpartition("/")[2] in _PROGRAMS + _COMPANIONS


def read(specs: Iterable[ServiceSpec], *, swarm_labels: bool = True) -> dict[str, list[Site]]:
    """Return by service the sites in the containers' labels and variables, and in the services' labels."""
    specs = list(specs)
    labels: dict[str, Mapping[str, str]] = {}
    containers: dict[str, nginx.Container] = {}
    arguments: list[str] = []
    own: dict[str, str] = {}
    for spec in specs:
        container = spec.task_template.container
        labels[spec.name] = {**container.labels, **(spec.labels if swarm_labels else {})}
        variables = dict(entry.partition("=")[::2] for entry in container.env)
        containers[spec.name] = nginx.Container(variables, container.labels)
        if is_proxy(spec):
            arguments += (*container.command, *container.args)
            own |= variables
    names = {name.lower(): spec.name for spec in specs for name in _names(spec)}
    sites = [*traefik.read(labels, arguments, own), *caddy.read(labels), *nginx.read(containers, own)]
    by_service: dict[str, list[Site]] = {}
    for site in combined(_at_target(site, names) for site in sites):
        by_service.setdefault(site.service, []).append(site)
    return by_service


def _names(spec: ServiceSpec) -> Iterator[str]:
    """Yield a service's host names, and the names that Traefik generates for it under Compose and Swarm."""
    stack = spec.labels.get(NAMESPACE_LABEL, "")
    key = spec.name.removeprefix(f"{stack}_")
    for network in spec.task_template.networks:
        yield from network.aliases
    yield from (re.sub(r"[\W_]+", "-", text) for text in (f"{key}_{stack}", spec.name))
    yield from (key, spec.name)


def _at_target(site: Site, names: Mapping[str, str]) -> Site:
    if not site.target:
        return site
    if service := names.get(site.target.lower()):
        return site._replace(service=service, target="")
    return site.lacking(site.target, "it is no service of the stack")


def sites_of(found: Mapping[str, Sequence[Site]], service: str, own: Iterable[Route]) -> Sequence[Site]:
    """Return the sites whose protections apply to `own`, the routes of a service.

    A service without sites may be the unknown target of another service's site. That site applies if the
    service has a route for its host.
    """
    if service in found:
        return found[service]
    hosts = {route.host for route in own}
    sites = [site for listed in found.values() for site in listed if site.target and site.route.host in hosts]
    return [one._replace(gaps=tuple(gap for gap in one.gaps if gap.name != one.target)) for one in sites]
