"""Networks of services: names become ids before a spec is sent, as Docker's client does it.

What does not belong here: the grammar of --network (`grammars`), networks themselves (`network`).
"""

from __future__ import annotations

from typing import Any

from swarmpy.cli.client import Client, path_segment
from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.parser.definitions import CommandError

Attachments = list[dict[str, Any]]


def resolve_network_id(client: Client, reference: str) -> str:
    """The id of one of the cluster's networks. Raises CommandError where there is none."""
    if not reference:
        raise CommandError("invalid network name or ID: value is empty")
    return str(client.get(f"/networks/{path_segment(reference)}", scope="swarm")["Id"])


def resolve_attachments(client: Client, requested: Attachments) -> Attachments:
    """The attachments with ids for names, in the order of these."""
    attachments = [{**item, "Target": resolve_network_id(client, item["Target"])} for item in requested]
    return sorted(attachments, key=lambda item: str(item["Target"]))


def update_attachments(client: Client, spec: Spec, to_add: Attachments, to_remove: list[str]) -> None:
    """Take networks out of a service's spec, and put others in."""
    template = ensure_section(spec, "TaskTemplate")
    current = template.get("Networks") or spec.get("Networks") or []
    spec.pop("Networks", None)
    removed_ids = {resolve_network_id(client, reference) for reference in dict.fromkeys(to_remove)}
    networks = [entry for entry in current if entry["Target"] not in removed_ids]
    for item in to_add:
        target = resolve_network_id(client, item["Target"])
        if any(other["Target"] == target for other in networks):
            raise CommandError(f"service is already attached to network {item['Target']}")
        networks.append({**item, "Target": target})
    set_field(spec, "TaskTemplate.Networks", sorted(networks, key=lambda entry: str(entry["Target"])))


def network_names(client: Client, service: dict[str, Any]) -> list[str]:
    """The names of a service's networks; the id of one that is gone."""
    result = []
    for item in ((service.get("Spec") or {}).get("TaskTemplate") or {}).get("Networks") or []:
        target = str(item["Target"])
        try:
            result.append(str(client.get(f"/networks/{path_segment(target)}", scope="swarm")["Name"]))
        except CommandError:
            result.append(target)
    return result
