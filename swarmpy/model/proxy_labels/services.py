"""Reads the sites of a stack's services, and recognizes the other proxies themselves."""

import re
from collections.abc import Iterable, Mapping

from swarmpy.model.images import repository_of
from swarmpy.model.proxy_labels import caddy, nginx, traefik
from swarmpy.model.proxy_labels.sites import Site, combined
from swarmpy.model.specs import ServiceSpec

NETWORK_LABELS = ("traefik.docker.network", "traefik.swarm.network", "caddy_ingress_network")
_HINT = re.compile(r"traefik\.|\"caddy|VIRTUAL_HOST", re.IGNORECASE)
_PROGRAMS = ("traefik", "caddy-docker-proxy", "nginx-proxy")
_COMPANIONS = ("acme-companion", "letsencrypt-nginx-proxy-companion")


def may_have_sites(text: str) -> bool:
    """Return False for the JSON of a spec that has none. It is much cheaper than `read`."""
    return _HINT.search(text) is not None


def is_proxy(spec: ServiceSpec) -> bool:
    """Return whether a service runs one of the three proxies, or the program that gets its certificates."""
    return repository_of(spec.task_template.container.image).rpartition("/")[2] in _PROGRAMS + _COMPANIONS


def read(specs: Iterable[ServiceSpec], *, swarm_labels: bool = True) -> dict[str, list[Site]]:
    """Return by service the sites in the containers' labels and variables, and in the services' labels."""
    labels: dict[str, Mapping[str, str]] = {}
    arguments: list[str] = []
    sites: list[Site] = []
    for spec in specs:
        container = spec.task_template.container
        labels[spec.name] = {**container.labels, **(spec.labels if swarm_labels else {})}
        variables = dict(entry.partition("=")[::2] for entry in container.env)
        sites += nginx.read(spec.name, variables, container.labels)
        if is_proxy(spec):
            arguments += (*container.command, *container.args)
    by_service: dict[str, list[Site]] = {}
    for site in combined([*traefik.read(labels, arguments), *caddy.read(labels), *sites]):
        by_service.setdefault(site.service, []).append(site)
    return by_service
