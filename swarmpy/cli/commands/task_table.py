"""Task tables for `service ps`, `node ps` and `stack ps`."""

from typing import Any

from swarmpy.cli.format.human import (
    capitalize,
    display_image,
    escape_control,
    natural_sort_key,
    parse_timestamp,
    short_id,
    time_ago,
    truncate,
)
from swarmpy.cli.format.output import print_list, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.errors import CommandError

ERROR_WIDTH = 30
_HEADERS = {"ID": "ID", "Name": "NAME", "Image": "IMAGE", "Node": "NODE", "DesiredState": "DESIRED STATE",
            "CurrentState": "CURRENT STATE", "Error": "ERROR", "Ports": "PORTS"}  # fmt: skip
_DEFAULT_COLUMNS = ("ID", "Name", "Image", "Node", "DesiredState", "CurrentState", "Error", "Ports")


class NameResolver:
    """Resolves service and node IDs to names, with caching. Falls back to the ID if the lookup fails."""

    def __init__(self, client: Client, resolve: bool) -> None:
        self._client = client
        self._resolve = resolve
        self._cache: dict[tuple[str, str], str] = {}

    def service(self, service_id: str) -> str:
        """Return the service's name."""
        return self._lookup("services", service_id)

    def node(self, node_id: str) -> str:
        """Return the name in the node's spec, or else its hostname."""
        return self._lookup("nodes", node_id)

    def _lookup(self, kind: str, key: str) -> str:
        if not self._resolve or not key:
            return key
        cached = self._cache.get((kind, key))
        if cached is None:
            cached = self._cache[kind, key] = self._fetch_name(kind, key)
        return cached

    def _fetch_name(self, kind: str, key: str) -> str:
        try:
            obj = self._client.get(f"/{kind}/{key}")
        except CommandError:
            return key  # deleted or inaccessible: show the ID
        name = (obj.get("Spec") or {}).get("Name", "")
        if not name and kind == "nodes":
            name = (obj.get("Description") or {}).get("Hostname", "")
        return str(name or key)


def _format_ports(task: dict[str, Any]) -> str:
    ports = ((task.get("Status") or {}).get("PortStatus") or {}).get("Ports") or []
    return ",".join(
        f"*:{port.get('PublishedPort', 0)}->{port.get('TargetPort', 0)}/{port.get('Protocol', 'tcp')}"
        for port in ports
    )


def _format_error(text: str, trunc: bool) -> str:
    display = truncate(text, ERROR_WIDTH) if trunc else text
    return f'"{display}"' if display else ""


def _row(task: dict[str, Any], name: str, node: str, trunc: bool) -> dict[str, Any]:
    status = task.get("Status") or {}
    image = ((task.get("Spec") or {}).get("ContainerSpec") or {}).get("Image", "")
    age = time_ago(status.get("Timestamp", "")).lower()
    return {
        "ID": short_id(task["ID"]) if trunc else task["ID"],
        "Name": name,
        "Image": display_image(image) if trunc else image,
        "Node": node,
        "DesiredState": capitalize(task.get("DesiredState", "")),
        "CurrentState": f"{capitalize(status.get('State', ''))} {age}",
        "Error": _format_error(status.get("Err", ""), trunc),
        "Ports": _format_ports(task),
    }


def print_tasks(client: Client, tasks: list[dict[str, Any]], parsed: ParsedArgs) -> None:
    """Print tasks sorted by name, newest first. Tables indent a slot's older tasks."""
    names = NameResolver(client, not parsed.get_bool("no-resolve"))
    format_ = parsed.get_str("format")
    quiet = parsed.get_bool("quiet")
    # `ps -q` always prints full IDs and needs names only for sorting.
    trunc = not parsed.get_bool("no-trunc") and not quiet
    named = []
    for task in tasks:
        slot_key = task.get("Slot") or task.get("NodeID", "")
        named.append((f"{names.service(task.get('ServiceID', ''))}.{slot_key}", task))
    named.sort(key=lambda pair: parse_timestamp(pair[1].get("CreatedAt", "")), reverse=True)
    named.sort(key=lambda pair: natural_sort_key(pair[0]))
    indent = " \\_ " if format_ in ("", "table") or format_.startswith("table ") else ""
    rows = []
    previous = None
    for name, task in named:
        display = indent + name if name == previous else name
        previous = name
        node = "" if quiet else names.node(task.get("NodeID", ""))
        rows.append(_row(task, display, node, trunc))
    print_list(rows, _HEADERS, _DEFAULT_COLUMNS, format_=format_, quiet=quiet)
    for text in dict.fromkeys(text for _, task in named if not quiet for text in task.get("Warnings") or ()):
        warn(escape_control(text))
