"""Which host of a preview stands for each host in its Compose file.

All are one label below the preview domain, which one wildcard DNS record covers. The main one is
BRANCH.DOMAIN, and the others are BRANCH--NAME.DOMAIN. No branch's own label has two hyphens in a row.
"""

import hashlib
from collections.abc import Iterable, Mapping
from typing import Any

from swarmpy.model.labels import routes

VARIABLE = "SWARMPY_PREVIEW_HOST"
_MAX_BRANCH = 40
_MAX_NAME = 21
"""The longest name that fits into one DNS label with the separator and the branch's part."""
Specs = Iterable[Mapping[str, Any]]


def assign(own: str, services: Specs, deployed: Specs) -> dict[str, str]:
    """Return the preview's host for each host of the services' routes. `own` is BRANCH.DOMAIN."""
    wanted = _routes(services)
    names = _names(own, wanted)
    hosts = {route.host: route.host for _, route in wanted}
    hosts.update((host, _sibling(own, name)) for host, name in names.items())
    if own not in hosts and (main := _main_host(own, wanted, _routes(deployed), hosts)):
        hosts[main] = own
    return hosts


def variables(own: str, services: list[dict[str, Any]], deployed: Specs) -> dict[str, str]:
    """Return a variable for each host, such as SWARMPY_PREVIEW_HOST_API for api.example.com."""
    hosts = assign(own, services, deployed)
    return {
        f"{VARIABLE}_{name.upper().replace('-', '_')}": hosts[host]
        for host, name in _names(own, _routes(services)).items()
    }


def served(services: Specs) -> set[str]:
    """Return the hosts of the services' routes."""
    return {route.host for _, route in _routes(services)}


def is_own(own: str, host: str) -> bool:
    """Return whether `host` is reserved for the preview at `own`."""
    name = host.partition(".")[0].partition("--")[2]
    return host in (own, _sibling(own, name))


def _routes(services: Specs) -> list[tuple[str, routes.Route]]:
    return [(spec["Name"], route) for spec in services for route in routes.routes_of(spec.get("Labels", {}))]


def _names(own: str, wanted: list[tuple[str, routes.Route]]) -> dict[str, str]:
    """Name each host after its first label, with a hash if that is too long or an earlier host has it."""
    names: dict[str, str] = {}
    for host in dict.fromkeys(route.host for _, route in wanted if not is_own(own, route.host)):
        name = host.partition(".")[0].replace("*", "any")
        if len(name) > _MAX_NAME or name in names.values():
            name = _with_hash(name, host, _MAX_NAME)
        names[host] = name
    return names


def _sibling(own: str, name: str) -> str:
    branch, _, domain = own.partition(".")
    if len(branch) > _MAX_BRANCH or len(branch) == 2:  # labels such as xn--NAME are reserved
        branch = _with_hash(branch, branch, _MAX_BRANCH)
    return f"{branch}--{name}.{domain}"


def _with_hash(label: str, key: str, length: int) -> str:
    return f"{label[: length - 9].rstrip('-')}-{hashlib.sha256(key.encode()).hexdigest()[:8]}"


def _main_host(
    own: str,
    wanted: list[tuple[str, routes.Route]],
    deployed: list[tuple[str, routes.Route]],
    siblings: Mapping[str, str],
) -> str:
    """Return the host that `own` stands for already, or else the one that is most likely the site's."""
    candidates = [(service, route.host) for service, route in wanted if not route.redirect]
    candidates = [(service, host) for service, host in candidates if not is_own(own, host)]
    holders = {service for service, route in deployed if route.host == own}
    in_use = {route.host for _, route in deployed}
    for service, host in candidates:
        if service in holders and siblings[host] not in in_use:
            return host
    hosts = (host for _, host in candidates)
    return min(hosts, key=lambda host: (host.count("."), host.startswith(("api", "admin"))), default="")
