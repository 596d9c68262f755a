"""`depends_on`: checking it against the selected services, and converting it to the service label.

The list form of `depends_on`, `links`, `volumes_from` and `service:NAME` only delay a service's start. If
such an entry cannot be applied, that is a warning and not an error.
"""

from collections.abc import Collection, Iterator
from typing import Any

from swarmpy.compose import namespaces, volumes_from
from swarmpy.compose.context import Context
from swarmpy.compose.errors import ComposeError, message, quote, suggest
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope, omit_empty
from swarmpy.model.labels import dependencies
from swarmpy.model.labels.registry import PREFIX

LISTED_KEY = "x-swarmpy-listed"
"""Marks an entry that a file has in the list form, so that it merges with other files' mappings."""
CONDITIONS = {
    "service_started": dependencies.STARTED,
    "service_healthy": dependencies.HEALTHY,
    "service_completed_successfully": dependencies.COMPLETED,
}


def resolve(services: Section, defined: Section, context: Context) -> None:
    """Check `depends_on` in the selected `services`, and drop optional dependencies that are not among them.

    Services whose completion is awaited become jobs. `defined` also has the services of other profiles.
    Raises ComposeError.
    """
    for name, service in services.items():
        if not (entries := service.pop("depends_on", None)):
            continue
        if all(map(_is_listed, entries.values())):
            service["depends_on"] = list(entries)
            continue
        entries = service["depends_on"] = entries.clone()
        for target, entry in _conditional(service).items():
            where = entries.at(target)
            if target not in services and entry.get("required") is False:
                del entries[target]
            elif target not in services:
                advice = suggest(target, services, "define it, or set `required: false`")
                if target in defined:
                    advice = "select its profile with --profile or COMPOSE_PROFILES, or set `required: false`"
                raise ComposeError(
                    where, f"{quote(name)} depends on missing service {quote(target)}; {advice}"
                )
            if target in services and CONDITIONS.get(entry.get("condition", "")) == dependencies.COMPLETED:
                _make_job(target, services[target], context)
    graph = {name: _conditional(service) for name, service in services.items()}
    if cycle := dependencies.find_cycle(graph):
        raise ComposeError(services[cycle[0]]["depends_on"].at(cycle[1]), dependencies.cycle_message(cycle))


def _is_listed(entry: Section) -> bool:
    return entry == {LISTED_KEY: True}


def _conditional(service: Section) -> dict[str, Section]:
    """Return the entries of `depends_on` that some file has in the mapping form."""
    entries = service.get("depends_on")
    items = entries.items() if isinstance(entries, dict) else ()
    return {target: entry for target, entry in items if not _is_listed(entry)}


def _make_job(name: str, service: Section, context: Context) -> None:
    """Turn a service whose completion is awaited into a job. As in Compose, it is tried once by default."""
    deploy = service.get("deploy", Section(service.where)).clone()
    if (mode := deploy.get("mode") or "replicated") not in ("replicated", "global"):
        return
    deploy["mode"] = f"{mode}-job"
    for key in ("update_config", "rollback_config"):
        if deploy.pop(key, None) is not None:
            context.warn(
                deploy.at(key), f"services.{name}.deploy.{key} is ignored: the service runs as a job"
            )
    if not service.get("restart") and "restart_policy" not in deploy:
        service["restart"] = "no"
    service["deploy"] = deploy


def label(service: Section, scope: Scope) -> dict[str, str]:
    """Return the labels for `depends_on`, merged with the one in `deploy.labels`. Raises ComposeError."""
    if not (entries := _conditional(service)):
        return {}
    conditions = dependencies.from_labels(service.get("deploy", {}).get("labels", {}))
    for target, entry in entries.items():
        conditions[scope.service_name(target).lower()] = CONDITIONS[
            entry.get("condition") or "service_started"
        ]
    text = dependencies.to_label(conditions)
    try:
        dependencies.parse(text)
    except ValueError as error:
        raise ComposeError(service.at("depends_on"), f"invalid depends_on: {error}") from None
    optional = (target for target, entry in entries.items() if entry.get("required") is False)
    names = sorted(scope.service_name(target).lower() for target in optional)
    return omit_empty(**{dependencies.LABEL: text, dependencies.OPTIONAL_LABEL: ",".join(names)})


def restarted_with(service: Section, scope: Scope) -> list[str]:
    """Return the names in the cluster of the dependencies that have `restart: true`."""
    entries = _conditional(service).items()
    return sorted(scope.service_name(target) for target, entry in entries if entry.get("restart"))


def start_order(
    services: Section, specs: dict[str, dict[str, Any]], inactive: Collection[str], warnings: list[str]
) -> dict[str, list[str]]:
    """Return, for each service, the names in the cluster of those that should run before it starts."""
    keys = {spec["Name"].lower(): name for name, spec in specs.items()}
    graph = {
        name: [keys[other] for other in dependencies.from_labels(spec["Labels"]) if other in keys]
        for name, spec in specs.items()
    }
    order: dict[str, list[str]] = {name: [] for name in services}
    for name, service in services.items():
        for key, target in _listed(services, name):
            if target in graph[name]:
                continue
            if target not in specs:
                problem = "its profile is not selected" if target in inactive else "there is no such service"
            elif len(order[name]) == dependencies.MAX_DEPENDENCIES:
                problem = f"a service waits for at most {dependencies.MAX_DEPENDENCIES} others"
            else:
                problem = _why_idle(specs[target]) or _why_circular(graph, name, target)
            if problem:
                text = f"{quote(name)} does not wait for {quote(target)}: {problem}"
                warnings.append(message(service.at(key), text))
            else:
                graph[name].append(target)
                order[name].append(specs[target]["Name"].lower())
    return order


def _listed(services: Section, name: str) -> Iterator[tuple[str, str]]:
    """Yield the key and the service of each entry that only delays starts."""
    service = services[name]
    yield from (("volumes_from", key) for key in volumes_from.sources(services, name) if key in services)
    yield from namespaces.owners(services, name).items()
    yield from (("depends_on", target) for target in service.get("depends_on", ()))
    yield from (("links", link.partition(":")[0]) for link in service.get("links", ()))


def _why_idle(spec: dict[str, Any]) -> str:
    if f"{PREFIX}schedule" in spec["Labels"]:
        return "it is a scheduled job"
    return "it has no replicas" if any(0 in counts.values() for counts in spec["Mode"].values()) else ""


def _why_circular(graph: dict[str, list[str]], name: str, target: str) -> str:
    paths = [[name, target]]
    seen = {target}
    for path in paths:
        if path[-1] == name:
            return f"that would be a cycle ({' -> '.join(path)})"
        paths += [[*path, other] for other in graph[path[-1]] if other not in seen]
        seen.update(graph[path[-1]])
    return ""
