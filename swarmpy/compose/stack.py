"""Conversion of a project to the API objects of a stack: networks, secrets, configs and services."""

import base64
import os
from collections.abc import Collection, Iterable
from dataclasses import dataclass, field
from typing import Any

from swarmpy.compose import addresses, equivalents, keys, namespaces, optional, placeholders, routes
from swarmpy.compose.build import image_name
from swarmpy.compose.context import read_bytes
from swarmpy.compose.errors import ComposeError, message, quote
from swarmpy.compose.merge import KINDS
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section
from swarmpy.compose.reading import kept_warning
from swarmpy.compose.scope import Scope, is_external, omit_empty
from swarmpy.compose.service import service_networks, service_spec

MAX_BYTES = {"secret": 511_999, "config": 1_023_999}


@dataclass
class Stack:
    """Request bodies for the objects of a stack, each list sorted by name. External objects are left out."""

    networks: list[dict[str, Any]] = field(default_factory=list)
    secrets: list[dict[str, Any]] = field(default_factory=list, repr=False)
    configs: list[dict[str, Any]] = field(default_factory=list)
    services: list[dict[str, Any]] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    """The project's warnings, followed by those of the conversion."""
    locations: dict[str, str] = field(default_factory=dict)
    """`KIND/NAME` to `FILE:LINE`, for external objects too, and `service/NAME/KEY` for a service's keys."""
    applied: list[equivalents.Applied] = field(default_factory=list)
    optional: dict[str, dict[str, Any]] = field(default_factory=dict)
    """By service name, the settings that the daemon applies where it can."""
    uses_name: bool = False
    """Whether the stack's name was substituted for COMPOSE_PROJECT_NAME."""
    needed: list[str] = field(default_factory=list)
    """For `swarmpy run`, the names of the services that must start before its own."""
    left_out: list[dict[str, Any]] = field(default_factory=list, repr=False)
    """The specs of the services that `swarmpy run` does not add. They may decide where it runs."""


def convert(project: Project, namespace: str, routed: Collection[str] = ()) -> Stack:
    """Build the specs of the stack `namespace`. Reads the files of secrets and configs.

    `routed` has the keys of the services that get their routes from `--route`.
    """
    if project.unresolved:
        raise ComposeError(project.unresolved[0], "this value has a variable; load with interpolation")
    scope = Scope(project.model, namespace)
    stack = Stack(warnings=list(project.warnings), uses_name=project.uses_name)
    stack.needed = [scope.service_name(key) for key in project.needed]
    networks: dict[str, Section] = {}
    for name, service in project.model["services"].items():
        spec = _add_service(name, service, scope, stack)
        _drop_implied_update(spec, service, is_routed=name in routed)
        on_host = not service.get("networks") and spec["TaskTemplate"]["Networks"] == [{"Target": "host"}]
        mode = service.get("network_mode") or ""
        if on_host or mode == "none" or namespaces.names_another(mode):
            continue
        for key, attachment in service_networks(service).items():
            networks.setdefault(key, scope.definition("networks", key, attachment.where))
    for copied in routes.copies(project.model["services"], routed):
        project.problems.add(copied)
    addresses.check(project)
    specs = dict(zip(project.model["services"], stack.services, strict=True))
    inactive = dict(zip(project.inactive_names, project.inactive, strict=True))
    namespaces.apply(project.model["services"], inactive, specs)
    stack.optional = optional.convert(project, scope, specs, stack.warnings)
    _finish_reading(project, specs, stack)
    for kind, bodies, definitions in (
        ("network", stack.networks, networks),
        ("secret", stack.secrets, project.model.get("secrets", {})),
        ("config", stack.configs, project.model.get("configs", {})),
    ):
        created: dict[str, dict[str, Any]] = {}
        for key, definition in definitions.items():
            name = scope.name(key, definition)
            first = stack.locations.setdefault(f"{kind}/{name}", definition.where)
            if is_external(definition):
                continue
            reserved = addresses.network_labels(project, key) if kind == "network" else {}
            body = {"Name": name, "Labels": scope.labels(definition) | reserved}
            try:
                body |= (
                    _network(definition) if kind == "network" else _payload(kind, key, definition, project)
                )
            except ComposeError as error:
                if _is_dispensable(kind, key, definition, project):
                    text = f"{kind} {quote(key)} is skipped, because no selected service uses it"
                    stack.warnings.append(message(error.where, f"{text}: {error.text}"))
                    continue
                project.problems.add(error)
            if created.setdefault(name, body) != body:
                raise ComposeError(
                    definition.where, f"{kind} {quote(name)} is also defined at {first}; rename one"
                )
        bodies.extend(body for _, body in sorted(created.items()))
    stack.services.sort(key=lambda spec: spec["Name"])
    stack.warnings += _external_warnings(project.model)
    return stack


def _finish_reading(project: Project, specs: dict[str, dict[str, Any]], stack: Stack) -> None:
    for name, spec in specs.items():
        keeps_templates = _escape_templates(name, spec, project, stack.warnings)
        stack.optional[spec["Name"]]["ReadAsCompose"] = not (keeps_templates or spec["Name"] in project.kept)


def _escape_templates(name: str, spec: dict[str, Any], project: Project, warnings: list[str]) -> bool:
    """Escape each `{{` that is not one of Swarm's placeholders, so that it stays text. Return whether any was
    left unescaped, because the deployed service already runs with it as a template.
    """
    where = project.model["services"][name].where
    escapes = {text: placeholders.escaped(text) for text in placeholders.texts_of(spec)}
    running = placeholders.texts_of(project.reading.deployed.get(spec["Name"], {}))
    kept = {text for text, escaped in escapes.items() if escaped != text and text in running}
    if kept and project.reading.is_kept(spec["Name"]):
        warnings.append(message(where, kept_warning(f"`{{{{` in services.{name}")))
    else:
        kept.clear()
    if any(placeholders.has_misspelling(text) for text, escaped in escapes.items() if escaped != text):
        text = f"services.{name} has a `{{{{...}}}}` that resembles a placeholder of Swarm, but stays text"
        warnings.append(message(where, f"{text}; if it is meant for Swarm, check its spelling"))
    if escapes:
        placeholders.rewrite(spec, lambda text: text if text in kept else escapes.get(text, text))
    return bool(kept)


def _drop_implied_update(spec: dict[str, Any], service: Section, *, is_routed: bool) -> None:
    """Remove the update settings that `restart: "no"` implies if the service gets a route from a flag. Those
    settings are for a task that may exit, and not for a server.
    """
    if is_routed and "update_config" not in service.get("deploy", {}):
        spec.pop("UpdateConfig", None)


def _add_service(name: str, service: Section, scope: Scope, stack: Stack) -> dict[str, Any]:
    keys.check_service(name, service)
    named = service.clone()
    named["image"] = image_name(name, service, scope.namespace)
    spec = service_spec(name, named, scope)
    stack.applied += equivalents.apply(name, service, spec, stack.warnings)
    mode = service.get("network_mode")
    if spec["TaskTemplate"]["Networks"] == [{"Target": mode}] and spec["EndpointSpec"].pop("Ports", None):
        text = f"services.{name}.ports is ignored: the service has `network_mode: {mode}`"
        stack.warnings.append(message(service.at("ports"), text))
    if first := stack.locations.get(f"service/{spec['Name']}"):
        raise ComposeError(
            service.where, f"service {quote(spec['Name'])} is also defined at {first}; rename one"
        )
    stack.locations[f"service/{spec['Name']}"] = service.where
    for key in service:
        stack.locations[f"service/{spec['Name']}/{key}"] = service.at(key)
    stack.services.append(spec)
    return spec


def _is_dispensable(kind: str, key: str, definition: Section, project: Project) -> bool:
    """Return whether a secret or config that cannot be read may be skipped. No selected service may use it,
    and it must either be missing or be used by the services of other profiles.
    """

    def is_used_by(services: Iterable[Section]) -> bool:
        return any(entry["source"] == key for service in services for entry in service.get(f"{kind}s", ()))

    variable = definition.get("environment")
    absent = variable.value is None if variable else not os.path.exists(definition.get("file", "/"))
    return not is_used_by(project.model["services"].values()) and (absent or is_used_by(project.inactive))


def _external_warnings(model: Section) -> list[str]:
    return [
        message(definition.at(key), f"{kind}.{name}.{key} is ignored: the {kind[:-1]} is external")
        for kind in KINDS[1:]
        for name, definition in model.get(kind, {}).items()
        if is_external(definition)
        for key in definition
        if key not in ("name", "external")
    ]


def _network(network: Section) -> dict[str, Any]:
    driver = network.get("driver") or "overlay"
    if driver == "bridge":  # it is meant to connect the services, which across nodes takes an overlay
        driver = "overlay"
    ipam = network.get("ipam", {})
    pools = [
        omit_empty(
            Subnet=pool["subnet"],
            Gateway=pool.get("gateway"),
            IPRange=pool.get("ip_range"),
            AuxiliaryAddresses=dict(pool.get("aux_addresses", {})),
        )
        for pool in ipam.get("config", ())
        if pool.get("subnet")
    ]
    return omit_empty(
        Driver=driver,
        Options=dict(network.get("driver_opts", {})),
        Internal=network.get("internal"),
        Attachable=network.get("attachable"),
        EnableIPv6=network.get("enable_ipv6"),
        IPAM=omit_empty(Driver=ipam.get("driver"), Config=pools),
    )


def _payload(kind: str, key: str, definition: Section, project: Project) -> dict[str, Any]:
    """Return the `Data` and `Templating` of a secret or config."""
    what = f"{kind} {quote(key)}"
    limit = MAX_BYTES[kind]
    valid = ("file", "environment", "content") if kind == "config" else ("file", "environment")
    sources = [source for source in valid if source in definition]
    if len(sources) != 1:
        raise ComposeError(
            definition.where, f"{what} needs exactly one source; set one of: {', '.join(valid)}, external"
        )
    where = definition.at(sources[0])
    if "file" in definition:
        data = read_bytes(definition["file"], where, limit)
    elif "content" in definition:
        data = os.fsencode(definition["content"])
    elif (variable := definition["environment"]).value is None:
        raise ComposeError(
            where, f"variable {quote(variable.name)} of {what} is not set; {project.problems.how_to_set}"
        )
    else:
        data = os.fsencode(variable.value)
    if not 0 < len(data) <= limit:
        raise ComposeError(
            where, f"{what} is {'too large' if data else 'empty'}; it must be 1 to {limit:,} bytes"
        )
    templating = omit_empty(Name=definition.get("template_driver"))
    return omit_empty(Data=base64.b64encode(data).decode(), Templating=templating)
