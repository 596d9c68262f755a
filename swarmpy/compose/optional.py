"""Service keys that the daemon applies where it can: names, the platform, a route's port and the start order.

They travel beside the specs, because the cluster state decides about them. An application works
without them, so a value that cannot be applied is a warning.
"""

import re
from collections import defaultdict
from collections.abc import Iterator
from typing import Any

from swarmpy.compose import dependencies, volumes_from
from swarmpy.compose.errors import message, quote
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope, omit_empty
from swarmpy.compose.service import PREDEFINED_NETWORKS, service_networks
from swarmpy.compose.shortforms import published_range
from swarmpy.model import platforms
from swarmpy.model.labels.routes import NOT_HTTP
from swarmpy.model.limits import MAX_ALIASES

Json = dict[str, Any]
_EXPOSED = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/(tcp|udp|sctp))?", re.IGNORECASE)


def convert(project: Project, scope: Scope, specs: dict[str, Json], warnings: list[str]) -> dict[str, Json]:
    """Return the request's `Optional`, by service name.

    `specs` has the specs by their key in the file. They gain the mounts of `volumes_from`.
    """
    services = project.model["services"]
    order = dependencies.start_order(services, specs, project.inactive_names, warnings)
    aliases = _aliases(project, scope, specs, warnings)
    inherited = volumes_from.inherit(services, specs)
    result = {}
    for name, service in services.items():
        spec = specs[name]
        platform = service.get("platform", "")
        if platforms.split(platform or "/")[2]:
            text = f"the variant in services.{name}.platform applies to builds only: a node pulls its own"
            warnings.append(message(service.at("platform"), text))
        if len(aliases[name]) > MAX_ALIASES:
            text = f"service {quote(name)} gets only {MAX_ALIASES} names from `links`; use its own name"
            warnings.append(message(service.where, text))
        result[spec["Name"]] = omit_empty(
            StartAfter=order[name],
            Aliases=aliases[name][:MAX_ALIASES],
            Platform=platform,
            **inherited[name],
            RestartWith=dependencies.restarted_with(service, scope),
            MayComplete=not service.get("restart") and not service.get("deploy"),
            RestartInPlace="restart_policy" not in service.get("deploy", {}),
            PullPolicy=service.get("pull_policy", ""),
            RoutePort=_only_port(service),
            PortRanges=list(_port_ranges(service)),
        )
    return result


def _port_ranges(service: Section) -> Iterator[Json]:
    for port in service.get("ports", ()):
        if offered := published_range(port):
            yield {"Target": port["target"], "First": offered[0], "Last": offered[-1]}


def _only_port(service: Section) -> int:
    """Return the one TCP port in `ports` and `expose`, or else the one that may serve HTTP, or 0."""
    targets = {
        port["target"] for port in service.get("ports", ()) if port.get("protocol") in (None, "", "tcp")
    }
    for match in filter(None, map(_EXPOSED.fullmatch, service.get("expose", ()))):
        if (match[3] or "tcp").lower() == "tcp":
            targets |= {int(match[1]), int(match[2] or match[1])}
    targets = (targets - NOT_HTTP) or targets
    if len(targets) != 1:
        return 0
    (port,) = targets
    return port if port < 2**16 else 0


def _claims(services: dict[str, Section]) -> Iterator[tuple[str, str, str, str]]:
    """Yield each additional name from `container_name` or `links` as (the name, the service that gets it, the
    service that declares it, the key that declares it).
    """
    for name, service in services.items():
        if service.get("container_name"):
            yield service["container_name"], name, name, "container_name"
        for target, _, alias in (link.partition(":") for link in service.get("links", ())):
            yield alias or target, target, name, "links"


def _aliases(
    project: Project, scope: Scope, specs: dict[str, Json], warnings: list[str]
) -> dict[str, list[Json]]:
    """Return the additional DNS names of each service.

    The services of other profiles count too, so that selecting a profile restarts nothing.
    """
    services = project.model["services"] | dict(zip(project.inactive_names, project.inactive, strict=True))
    owners: dict[str, set[str]] = defaultdict(set)
    for alias, target, _, _ in _claims(services):
        owners[alias.lower()].add(target)
    for name, service in services.items():
        listed = (alias for item in service_networks(service).values() for alias in item.get("aliases", ()))
        for alias in (name, service.get("hostname", name), *listed):
            owners[alias.lower()].add(name)
    result: dict[str, list[Json]] = defaultdict(list)
    for alias, target, source, key in sorted(_claims(services)):
        if target not in specs:
            continue  # `start_order` warns of a link to a service that does not exist
        shared = _networks(services[source], scope)
        attachments = [one for one in specs[target]["TaskTemplate"]["Networks"] if one["Target"] in shared]
        known = (specs[target]["Name"], target)
        lacking = [one for one in attachments if alias not in (*known, *one.get("Aliases", ()))]
        problem = ""
        if lacking and (others := owners[alias.lower()] - {target}):
            problem = f"{quote(alias)} also names service {quote(min(others))}; use another name"
        elif not attachments and key == "links":
            problem = f"{quote(target)} is on none of its networks; add one that both share"
        if not problem:
            entries = ({"Name": alias, "Network": one["Target"]} for one in lacking)
            result[target] += [entry for entry in entries if entry not in result[target]]
        elif source in specs:
            warnings.append(
                message(services[source].at(key), f"services.{source}.{key} is ignored: {problem}")
            )
    return result


def _networks(service: Section, scope: Scope) -> set[str]:
    """Return the names in the cluster of the service's networks that have service discovery."""
    defined = scope.model.get("networks", {})
    names = {scope.name(key, defined.get(key, Section())) for key in service_networks(service)}
    return names - {*PREDEFINED_NETWORKS}
