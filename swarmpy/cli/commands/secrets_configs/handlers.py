"""Handlers shared by `swarmpy secret` and `swarmpy config`."""

import base64
import sys
from functools import partial
from typing import Any

from swarmpy.cli.format.human import escape_control, format_timestamp, natural_sort_key, time_ago
from swarmpy.cli.format.output import echo, print_inspect, print_list, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.client.api import Client, filter_query, path_segment
from swarmpy.model.limits import MAX_FILE_BYTES
lazy from swarmpy.cli.commands.service.waiting.rollout import wait_for_services

_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Driver": "DRIVER",
    "CreatedAt": "CREATED",
    "UpdatedAt": "UPDATED",
    "Labels": "LABELS",
    "Label": lambda label: label,
}


def _kind(parsed: ParsedArgs) -> str:
    return parsed.path.split()[1]


def _read_base64(kind: str, path: str) -> str:
    """Read a file, or stdin for "-", and return it base64-encoded."""
    limit = MAX_FILE_BYTES[kind]
    source = "standard input" if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(limit + 1)
        else:
            with open(path, "rb") as file:
                data = file.read(limit + 1)
    except OSError as error:
        raise CommandError(f"cannot read {source}: {error.strerror}") from None
    if not 0 < len(data) <= limit:
        raise CommandError(
            f"{source} is {'too large' if data else 'empty'}: a {kind} must be 1 to {limit} bytes"
        )
    return base64.b64encode(data).decode()


def create(parsed: ParsedArgs) -> int:
    """Create a secret or config and print its ID."""
    kind, (name, path) = _kind(parsed), parsed.args
    spec: dict[str, Any] = {
        "Name": name,
        "Labels": parse_key_values(parsed.get_list("label")),
        "Data": _read_base64(kind, path),
    }
    if parsed.get_str("template-driver"):
        spec["Templating"] = {"Name": parsed.get_str("template-driver")}
    echo(Client(parsed.host).call("POST", f"/{kind}s/create", spec)["ID"])
    return 0


def update(parsed: ParsedArgs) -> int:
    """Store new content and wait for the services that use it. Fails if any of their updates fails."""
    kind, (name, path) = _kind(parsed), parsed.args
    client = Client(parsed.host)
    response = client.call(
        "POST", f"/swarmpy/v1/{kind}s/{path_segment(name)}/revisions", {"Data": _read_base64(kind, path)}
    )
    echo(name)
    if not parsed.get_bool("quiet"):
        for service in response["Services"]:
            warn(f"Updating service {service['Name']}")
    if not parsed.get_bool("detach"):
        ids = [item["ID"] for item in response["Services"]]
        wait_for_services(client, ids, quiet=parsed.get_bool("quiet"), skip_canaries=kind == "secret")
    return 0


def _row(kind: str, item: dict[str, Any]) -> dict[str, Any]:
    labels = item["Spec"].get("Labels") or {}
    return {
        "ID": item["ID"],
        "Name": item["Spec"]["Name"],
        **({"Driver": ""} if kind == "secret" else {}),
        "CreatedAt": time_ago(item["CreatedAt"]),
        "UpdatedAt": time_ago(item["UpdatedAt"]),
        "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
        "Label": lambda label: labels.get(label, ""),
    }


def ls(parsed: ParsedArgs) -> int:
    """List secrets or configs, sorted by name."""
    kind = _kind(parsed)
    items = Client(parsed.host).get(f"/{kind}s", **filter_query(parsed.get_list("filter")))
    rows = sorted((_row(kind, item) for item in items), key=lambda row: natural_sort_key(row["Name"]))
    columns = ("ID", "Name", *(("Driver",) if kind == "secret" else ()), "CreatedAt", "UpdatedAt")
    print_list(rows, _HEADERS, columns, format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet"))
    return 0


def _format_pretty(kind: str, item: dict[str, Any]) -> str:
    spec = item["Spec"]
    lines = [f"ID:              {item['ID']}", f"Name:            {spec['Name']}"]
    if labels := spec.get("Labels"):
        lines += ["Labels:", *(escape_control(f" - {key}={labels[key]}") for key in sorted(labels))]
    lines += [
        f"Created at:      {format_timestamp(item['CreatedAt'])}",
        f"Updated at:      {format_timestamp(item['UpdatedAt'])}",
    ]
    if kind == "config":
        text = base64.b64decode(spec.get("Data", "")).decode(errors="backslashreplace")
        lines += ["Data:", *map(escape_control, text.splitlines())]
    return "\n".join(lines) + "\n"


def inspect(parsed: ParsedArgs) -> int:
    """Inspect secrets or configs. Secret data is never included."""
    if parsed.get_bool("pretty") and parsed.get_str("format"):
        raise CommandError("--format is incompatible with human friendly format")
    kind = _kind(parsed)
    client = Client(parsed.host)
    return print_inspect(
        parsed.args,
        lambda reference: client.get(f"/{kind}s/{path_segment(reference)}"),
        parsed.get_str("format"),
        partial(_format_pretty, kind) if parsed.get_bool("pretty") else None,
    )


def remove(parsed: ParsedArgs) -> int:
    """Remove secrets or configs, continuing after failures."""
    kind = _kind(parsed)
    client = Client(parsed.host)
    return remove_each(
        parsed.args, lambda reference: client.call("DELETE", f"/{kind}s/{path_segment(reference)}")
    )
