"""The --secret and --config service flags. Names are resolved to IDs before the spec is sent."""

from typing import Any

from swarmpy.cli.commands.service.spec import Spec, ensure_section, set_field
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, filter_query


def apply_secret_config_flags(client: Client, spec: Spec, parsed: ParsedArgs) -> None:
    """Apply --secret and --config, or their -add and -rm forms, to the spec. Raises CommandError."""
    container = ensure_section(spec, "TaskTemplate.ContainerSpec")
    for kind in ("secret", "config"):
        prefix = kind.title()
        added = [*parsed.get_list(kind), *parsed.get_list(f"{kind}-add")]
        removed = parsed.get_list(f"{kind}-rm")
        if not added and not removed:
            continue
        current = container.get(f"{prefix}s") or []
        for name in set(removed) - {item[f"{prefix}Name"] for item in current}:
            warn(f"Warning: --{kind}-rm {name} has no effect: the service does not use that {kind}")
        remaining = [item for item in current if item[f"{prefix}Name"] not in removed]
        set_field(container, f"{prefix}s", remaining + _resolve_references(client, kind, added))


def _resolve_references(client: Client, kind: str, references: list[dict[str, Any]]) -> list[dict[str, Any]]:
    if not references:
        return []
    items = client.get(f"/{kind}s", **filter_query([("name", item["Name"]) for item in references]))
    ids = {item["Spec"]["Name"]: item["ID"] for item in items}
    prefix = kind.title()
    for reference in references:
        if reference["Name"] not in ids:
            raise CommandError(f"{kind} not found: {reference['Name']}")
    return [
        {"File": item["File"], f"{prefix}ID": ids[item["Name"]], f"{prefix}Name": item["Name"]}
        for item in references
    ]
