"""`depends_on`: checking it against the selected services, and converting it to the service label."""

from __future__ import annotations

from swarmpy.compose.context import Context
from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope
from swarmpy.model.labels import dependencies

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
        if "depends_on" not in service:
            continue
        entries = service["depends_on"] = service["depends_on"].clone()
        for target, entry in list(entries.items()):
            where, path = entries.at(target), f"services.{name}.depends_on.{target}"
            if entry.get("restart") is True:
                context.warn(entry.at("restart"), f"{path}.restart is ignored: dependents are not restarted")
            if entry.get("required", True) is False:
                effect = "is awaited like a required one" if target in services else "is not deployed"
                context.warn(where, f"the optional dependency {quote(target)} of {quote(name)} {effect}")
                if target not in services:
                    del entries[target]
            elif target not in services:
                advice = suggest(target, services, "define it, or set `required: false`")
                if target in defined:
                    advice = "select its profile with --profile, or set `required: false`"
                raise ComposeError(
                    where, f"{quote(name)} depends on missing service {quote(target)}; {advice}"
                )
            if target in services and CONDITIONS.get(entry.get("condition", "")) == dependencies.COMPLETED:
                _make_job(target, services[target], context)
    graph = {name: service.get("depends_on", ()) for name, service in services.items()}
    if cycle := dependencies.find_cycle(graph):
        raise ComposeError(graph[cycle[0]].at(cycle[1]), dependencies.cycle_message(cycle))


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
    """Return the label for `depends_on`, merged with the one in `deploy.labels`. Raises ComposeError."""
    if not (entries := service.get("depends_on")):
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
    return {dependencies.LABEL: text}
