"""`swarmpy secret` and `swarmpy config`: the same commands for both kinds."""

from __future__ import annotations

import base64
import sys
from functools import partial
from typing import Any

from swarmpy.cli.client import Client, filters, segment
from swarmpy.cli.format.human import ago, moment, natural, printable
from swarmpy.cli.format.output import inspect as print_inspect
from swarmpy.cli.format.output import listing, out, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, Parsed
from swarmpy.cli.parser.values import pairs
from swarmpy.model.limits import MAX_FILE

_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Driver": "DRIVER",
    "CreatedAt": "CREATED",
    "UpdatedAt": "UPDATED",
    "Labels": "LABELS",
    "Label": lambda label: label,
}


def _kind(parsed: Parsed) -> str:
    return parsed.path.split()[1]


def _data(kind: str, path: str) -> str:
    """The file's content in base64."""
    limit, source = MAX_FILE[kind], "standard input" if path == "-" else path
    try:
        if path == "-":
            data = sys.stdin.buffer.read(limit + 1)
        else:
            with open(path, "rb") as file:
                data = file.read(limit + 1)
    except OSError as error:
        raise CommandError(f"cannot read {source}: {error.strerror}") from None
    if not 0 < len(data) <= limit:
        raise CommandError(f"{source} is {'too large' if data else 'empty'}: a {kind} has 1 to {limit} bytes")
    return base64.b64encode(data).decode()


def create(parsed: Parsed) -> int:
    """Create one and print its ID."""
    kind, (name, path) = _kind(parsed), parsed.args
    spec: dict[str, Any] = {"Name": name, "Labels": pairs(parsed.list("label")), "Data": _data(kind, path)}
    if parsed.text("template-driver"):
        spec["Templating"] = {"Name": parsed.text("template-driver")}
    out(Client(parsed.host).call("POST", f"/{kind}s/create", spec)["ID"])
    return 0


def update(parsed: Parsed) -> int:
    """Store new content, and wait for the services that use it. Fails if one of them does."""
    from swarmpy.cli.commands.stack.progress import wait_for_services

    kind, (name, path) = _kind(parsed), parsed.args
    client = Client(parsed.host)
    answer = client.call(
        "POST", f"/swarmpy/v1/{kind}s/{segment(name)}/revisions", {"Data": _data(kind, path)}
    )
    out(name)
    for service in answer["Services"] if not parsed.on("quiet") else ():
        warn(f"Updating service {service['Name']}")
    if not parsed.on("detach"):
        wait_for_services(client, [one["ID"] for one in answer["Services"]], quiet=parsed.on("quiet"))
    return 0


def _row(kind: str, item: dict[str, Any]) -> dict[str, Any]:
    labels = item["Spec"].get("Labels") or {}
    return {
        "ID": item["ID"],
        "Name": item["Spec"]["Name"],
        **({"Driver": ""} if kind == "secret" else {}),
        "CreatedAt": ago(item["CreatedAt"]),
        "UpdatedAt": ago(item["UpdatedAt"]),
        "Labels": ",".join(f"{key}={labels[key]}" for key in sorted(labels)),
        "Label": lambda label: labels.get(label, ""),
    }


def ls(parsed: Parsed) -> int:
    """List them by name."""
    kind = _kind(parsed)
    found = Client(parsed.host).get(f"/{kind}s", **filters(parsed.list("filter")))
    rows = sorted((_row(kind, one) for one in found), key=lambda row: natural(row["Name"]))
    shown = ("ID", "Name", *(("Driver",) if kind == "secret" else ()), "CreatedAt", "UpdatedAt")
    listing(rows, _HEADERS, shown, format_=parsed.text("format"), quiet=parsed.on("quiet"))
    return 0


def _pretty(kind: str, item: dict[str, Any]) -> str:
    spec = item["Spec"]
    lines = [f"ID:              {item['ID']}", f"Name:            {spec['Name']}"]
    if labels := spec.get("Labels"):
        lines += ["Labels:", *(printable(f" - {key}={labels[key]}") for key in sorted(labels))]
    lines += [
        f"Created at:      {moment(item['CreatedAt'])}",
        f"Updated at:      {moment(item['UpdatedAt'])}",
    ]
    if kind == "config":
        text = base64.b64decode(spec.get("Data", "")).decode(errors="backslashreplace")
        lines += ["Data:", *map(printable, text.splitlines())]
    return "\n".join(lines) + "\n"


def inspect(parsed: Parsed) -> int:
    """Print them; a secret never with its data."""
    if parsed.on("pretty") and parsed.text("format"):
        raise CommandError("--format is incompatible with human friendly format")
    kind, client = _kind(parsed), Client(parsed.host)
    return print_inspect(
        parsed.args,
        lambda reference: client.get(f"/{kind}s/{segment(reference)}"),
        parsed.text("format"),
        partial(_pretty, kind) if parsed.on("pretty") else None,
    )


def remove(parsed: Parsed) -> int:
    """Remove them, going on past failures."""
    kind, client = _kind(parsed), Client(parsed.host)
    return remove_each(parsed.args, lambda reference: client.call("DELETE", f"/{kind}s/{segment(reference)}"))
