"""The --secret and --config flags of services: names become IDs before a spec is sent."""

from __future__ import annotations

from typing import Any

from swarmpy.cli.client import Client, filters
from swarmpy.cli.commands.service.spec import Spec, put, section
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, Parsed


def apply_file_flags(client: Client, spec: Spec, parsed: Parsed) -> None:
    """Apply --secret and --config, or their -add and -rm forms, to the spec. Raises CommandError."""
    container = section(spec, "TaskTemplate.ContainerSpec")
    for kind in ("secret", "config"):
        word = kind.title()
        added, removed = [*parsed.list(kind), *parsed.list(f"{kind}-add")], parsed.list(f"{kind}-rm")
        if not added and not removed:
            continue
        present = container.get(f"{word}s") or []
        for name in set(removed) - {one[f"{word}Name"] for one in present}:
            warn(f"Warning: --{kind}-rm {name} has no effect: the service does not use that {kind}")
        kept = [one for one in present if one[f"{word}Name"] not in removed]
        put(container, f"{word}s", kept + _resolved(client, kind, added))


def _resolved(client: Client, kind: str, references: list[dict[str, Any]]) -> list[dict[str, Any]]:
    if not references:
        return []
    found = client.get(f"/{kind}s", **filters([("name", one["Name"]) for one in references]))
    ids, word = {one["Spec"]["Name"]: one["ID"] for one in found}, kind.title()
    for one in references:
        if one["Name"] not in ids:
            raise CommandError(f"{kind} not found: {one['Name']}")
    return [
        {"File": one["File"], f"{word}ID": ids[one["Name"]], f"{word}Name": one["Name"]} for one in references
    ]
