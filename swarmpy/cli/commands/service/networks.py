"""Service network attachments. Like the docker CLI, resolves names to IDs before sending the spec."""

from typing import Any

from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client, path_segment

Attachments = list[dict[str, Any]]


def resolve_network_id(client: Client, reference: str) -> str:
    """Return the ID of a cluster network. Raises CommandError if it is not found."""
    if not reference:
        raise CommandError("invalid network name or ID: value is empty")
    return str(client.get(f"/networks/{path_segment(reference)}", scope="swarm")["Id"])


def resolve_attachments(client: Client, requested: Attachments) -> Attachments:
    """Return the attachments with names resolved to IDs, sorted by ID."""
    attachments = [{**item, "Target": resolve_network_id(client, item["Target"])} for item in requested]
    return sorted(attachments, key=lambda item: str(item["Target"]))


def update_attachments(client: Client, spec: Spec, to_add: Attachments, to_remove: list[str]) -> None:
    """Remove and add network attachments in a service spec."""
    template = ensure_section(spec, "TaskTemplate")
    current = template.get("Networks") or spec.get("Networks") or []
    spec.pop("Networks", None)
    removed_ids = {resolve_network_id(client, reference): reference for reference in dict.fromkeys(to_remove)}
    for network_id, reference in removed_ids.items():
        if all(entry["Target"] != network_id for entry in current):
            warn(f"Warning: --network-rm {reference} has no effect: the service is not attached to it")
    networks = [entry for entry in current if entry["Target"] not in removed_ids]
    for item in to_add:
        target = resolve_network_id(client, item["Target"])
        if any(other["Target"] == target for other in networks):
            raise CommandError(f"service is already attached to network {item['Target']}")
        networks.append({**item, "Target": target})
    set_field(spec, "TaskTemplate.Networks", sorted(networks, key=lambda entry: str(entry["Target"])))


def network_names(client: Client, service: dict[str, Any]) -> list[str]:
    """Return the names of a service's networks, falling back to the ID if the lookup fails."""
    result = []
    for item in ((service.get("Spec") or {}).get("TaskTemplate") or {}).get("Networks") or []:
        target = str(item["Target"])
        try:
            result.append(str(client.get(f"/networks/{path_segment(target)}", scope="swarm")["Name"]))
        except CommandError:
            result.append(target)
    return result
