"""Selects the services that `swarmpy run` needs: its own, whatever the profiles, and what that depends on."""

from typing import NamedTuple

from swarmpy.compose import namespaces, volumes_from
from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.readers import Section


class Run(NamedTuple):
    """The key of the service to run, and whether to do without its dependencies."""

    key: str
    no_deps: bool = False


def activate(services: Section, run: Run) -> list[str]:
    """Remove the profiles that would hide the service and its dependencies. Raises ComposeError.

    Return the keys of those dependencies, direct or not. As in Compose, a dependency that has profiles stays
    hidden unless it shares one with the service.
    """
    if run.key not in services:
        advice = suggest(run.key, services, "check the name")
        raise ComposeError("", f"the Compose file has no service {quote(run.key)}; {advice}")
    profiles = set(services[run.key].get("profiles", ()))
    found = [run.key]
    for key in found:
        service = services[key] = services[key].clone()
        if key == run.key or profiles.intersection(service.get("profiles", ())):
            service.pop("profiles", None)
        if run.no_deps:
            service.pop("depends_on", None)
        else:
            found += [other for other in _dependencies(services, key) if other not in found]
    return found[1:]


def _dependencies(services: Section, key: str) -> list[str]:
    service = services[key]
    names = [*service.get("depends_on", ()), *volumes_from.sources(services, key)]
    names += (link.partition(":")[0] for link in service.get("links", ()))
    names += namespaces.owners(services, key).values()
    return [name for name in dict.fromkeys(names) if name in services]
