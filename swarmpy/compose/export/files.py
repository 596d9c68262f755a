"""Assembly of the exported files: groups services into stacks and decides who creates each object."""

import base64
import re
from collections import defaultdict
from dataclasses import dataclass, field

from swarmpy.compose.export import networks, scripts, settings
from swarmpy.compose.export.definitions import Definitions
from swarmpy.compose.export.placement import pin
from swarmpy.compose.export.service import compose_service
from swarmpy.compose.export.source import Json, Source, attachments, dig, file_name, namespace_of, unique_key
from swarmpy.compose.export.values import dump
from swarmpy.compose.scope import omit_empty
from swarmpy.model.labels import NAMESPACE_LABEL

_STACK_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_-]{0,99}")
_DEFAULT_INGRESS_SUBNETS = (["10.0.0.0/24"], ["10.255.128.0/18"])
"""Those of Docker Swarm and of swarmpy."""
_PREDEFINED = ("host", "bridge", "none")
_PINS_HEADER = "# For the first deployment: starts each service on the nodes that have its volumes.\n"


@dataclass
class Export:
    """The result of `export`. Paths are relative to the output directory."""

    files: dict[str, bytes] = field(default_factory=dict, repr=False)
    stacks: dict[str, list[str]] = field(default_factory=dict)
    """By stack name, the files of its first deployment."""
    secrets: list[str] = field(default_factory=list)
    """The files that the user has to supply."""
    notes: list[str] = field(default_factory=list)
    """What the files do not reproduce, as `KIND NAME: FIELD: TEXT`."""


def export(source: Source) -> Export:
    """Convert a cluster's objects to files."""
    result = Export(notes=_cluster_notes(source))
    stacks = _group(source.services, result.notes)
    owned, shared = _divide_objects(source, stacks)
    node_labels: dict[str, dict[str, str]] = defaultdict(dict)
    for name, services in sorted(stacks.items()):
        _add_stack(result, Definitions(name, owned[name]), services, source, node_labels)
    for config in source.configs:
        spec = config["Spec"]
        result.files[f"configs/{file_name(spec['Name'])}"] = base64.b64decode(spec.get("Data") or "")
    for spec in sorted((secret["Spec"] for secret in source.secrets), key=lambda spec: spec["Name"]):
        result.secrets.append(f"secrets/{file_name(spec['Name'])}")
        if driver := dig(spec, "Driver", "Name"):
            result.notes.append(f"secret {spec['Name']}: Driver: {driver} is not supported: supply the value")
    result.files["secrets.txt"] = "".join(f"{path}\n" for path in result.secrets).encode()
    result.files["setup.sh"] = scripts.setup_script(shared, result.notes).encode()
    result.files["nodes.sh"] = scripts.nodes_script(source.nodes, node_labels, result.notes).encode()
    return result


def _cluster_notes(source: Source) -> list[str]:
    notes = settings.notes(source.cluster)
    for network in (item for item in source.networks if item.get("Ingress")):
        subnets = [subnet for subnet in networks.subnets(network) if ":" not in subnet]
        if subnets not in _DEFAULT_INGRESS_SUBNETS or networks.options(network):
            flags = " ".join(networks.flags(network))
            notes.append(f"network {network['Name']}: Ingress: not in the files; it has {flags}")
    return notes


def _group(services: list[Json], notes: list[str]) -> dict[str, list[Json]]:
    """Return the services by stack. Those outside stacks form one more."""
    stacks: dict[str, list[Json]] = defaultdict(list)
    standalone = unique_key("standalone", {namespace_of(service["Spec"]) for service in services})
    for service in sorted(services, key=lambda service: service["Spec"]["Name"]):
        spec = service["Spec"]
        stack = namespace_of(service["Spec"])
        if not dig(spec, "TaskTemplate", "ContainerSpec"):
            notes.append(f"service {spec['Name']}: TaskTemplate.Runtime: left out, as it runs no container")
            continue
        if stack and not _STACK_NAME.fullmatch(stack):
            notes.append(
                f"service {spec['Name']}: Labels: the invalid stack name {stack!r} becomes {standalone}"
            )
            stack = ""
        stacks[stack or standalone].append(service)
    return stacks


def _divide_objects(
    source: Source, stacks: dict[str, list[Json]]
) -> tuple[dict[str, dict[tuple[str, str], Json]], list[tuple[str, Json]]]:
    """Return the definitions of each stack's own objects, and the objects that the setup script creates.

    An object that several stacks use is created by the script, so that stacks can be deployed in any order.
    """
    users: dict[tuple[str, str], set[str]] = defaultdict(set)
    for stack, services in stacks.items():
        for spec in (service["Spec"] for service in services):
            for attachment in attachments(spec):
                users["network", source.network_name(attachment["Target"])].add(stack)
            for kind in ("Secret", "Config"):
                for reference in spec["TaskTemplate"]["ContainerSpec"].get(f"{kind}s") or ():
                    users[kind.lower(), reference[f"{kind}Name"]].add(stack)
    objects = [
        ("network", it) for it in source.networks if not it.get("Ingress") and it["Name"] not in _PREDEFINED
    ]
    objects += [("config", item["Spec"]) for item in source.configs]
    objects += [("secret", item["Spec"]) for item in source.secrets]
    owned: dict[str, dict[tuple[str, str], Json]] = defaultdict(dict)
    shared = []
    for kind, spec in sorted(objects, key=lambda item: (item[0] == "secret", item[0], item[1]["Name"])):
        definition = networks.definition(spec) if kind == "network" else _file_definition(kind, spec)
        if definition is not None and users[kind, spec["Name"]] == {namespace_of(spec)}:
            owned[namespace_of(spec)][f"{kind}s", spec["Name"]] = definition
        else:
            shared.append((kind, spec))
    return owned, shared


def _file_definition(kind: str, spec: Json) -> Json | None:
    labels = {key: value for key, value in (spec.get("Labels") or {}).items() if key != NAMESPACE_LABEL}
    path = f"../{kind}s/{file_name(spec['Name'])}"
    driver = dig(spec, "Templating", "Name")
    return None if "<<" in labels else omit_empty(file=path, template_driver=driver, labels=labels)


def _add_stack(
    result: Export,
    definitions: Definitions,
    services: list[Json],
    source: Source,
    node_labels: dict[str, dict[str, str]],
) -> None:
    name = definitions.namespace
    converted: Json = {}
    pins: Json = {}
    for service in services:
        spec = service["Spec"]
        key = unique_key(
            spec["Name"].removeprefix(f"{name}_") if namespace_of(spec) else spec["Name"], converted
        )
        converted[key], notes = compose_service(key, spec, definitions, source)
        pinned = pin(service, source)
        if pinned.placement:
            pins[key] = {"deploy": {"placement": pinned.placement}}
        for host, label in pinned.labels.items():
            node_labels[host][label] = "true"
        notes += [*pinned.notes, *_state_notes(service, source)]
        result.notes += [f"service {spec['Name']}: {note}" for note in notes]
    documents = {f"stacks/{name}.yaml": dump(omit_empty(services=converted, **definitions.sections))}
    if pins:
        documents[f"stacks/{name}.volumes.yaml"] = _PINS_HEADER + dump({"services": pins})
    result.files |= {path: text.encode() for path, text in documents.items()}
    result.stacks[name] = list(documents)


def _state_notes(service: Json, source: Source) -> list[str]:
    """Return a note for each difference between what the service runs now and its exported files."""
    notes = []
    if (state := dig(service, "UpdateStatus", "State")) and not state.endswith("completed"):
        notes.append(f"UpdateStatus: the update is {state}, so tasks may run another spec than the file's")
    current = {config["ID"] for config in source.configs}
    return notes + [
        f"Configs: uses an older revision of {reference['ConfigName']} than the file's"
        for reference in service["Spec"]["TaskTemplate"]["ContainerSpec"].get("Configs") or ()
        if reference.get("ConfigID") and reference["ConfigID"] not in current
    ]
