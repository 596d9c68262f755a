"""Handlers for `swarmpy volume ls`, `inspect`, `rm` and `use`."""

from typing import Any

from swarmpy.cli.format.human import escape_control, format_bytes, natural_sort_key, time_ago
from swarmpy.cli.format.output import echo, print_inspect, print_list, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, path_segment

VOLUMES = "/swarmpy/v1/volumes"
REMOVE_TIMEOUT = 3600.0
"""Seconds to wait for the files of a volume to be deleted, or for its tasks to stop."""
_HEADERS = {
    "Name": "NAME",
    "Node": "NODE",
    "Driver": "DRIVER",
    "Size": "SIZE",
    "Status": "STATUS",
    "Users": "USED BY",
}


def volume_path(name: str) -> str:
    """Return the API path of a volume."""
    return f"{VOLUMES}/{path_segment(name)}"


def _fetch(parsed: ParsedArgs, **query: str) -> list[dict[str, Any]]:
    """Return the volumes in display order, and warn of nodes that are missing from them."""
    reply = Client(parsed.host).get(VOLUMES, node=parsed.get_str("node"), **query)
    for node in reply["unreachable"]:
        warn(escape_control(f"Warning: the volumes of node {node['name']} are not listed: {node['error']}"))
        for saved in node.get("snapshots", ()):
            warn(escape_control(f"  last snapshot of {saved['name']}: {describe_snapshot(saved)}"))
    return sorted(
        reply["volumes"],
        key=lambda item: (natural_sort_key(item["name"]), natural_sort_key(item["node"]["name"])),
    )


def describe_exclusion(saved: dict[str, Any]) -> str:
    """Say that snapshots leave a volume out, and why if the user has not asked for that."""
    reasons = {
        "size": "over 10 GB",
        "remote": "not on the node",
        "device": "device",
        "system": "system folder",
        "scratch": "scratch",
        "unwritten": "unwritten",
    }
    reason = reasons.get(saved.get("left_out", ""))
    return f"excluded ({reason})" if reason else "excluded"


def describe_snapshot(saved: dict[str, Any] | None) -> str:
    """Return the age of a volume's last good snapshot, and why there is no later one if there should be."""
    if saved is None or saved["state"] == "excluded":
        return describe_exclusion(saved) if saved else "-"
    age = time_ago(saved["last_good_at"]) if saved["last_good_at"] else "none"
    return age + {"failed": " (latest failed)", "overdue": " (overdue)"}.get(saved["state"], "")


def _status(volume: dict[str, Any]) -> str:
    detail = volume.get("move") or volume.get("replica")
    return str(detail["summary"] if detail else volume["status"])


def _row(volume: dict[str, Any]) -> dict[str, str]:
    copies = volume.get("copies_size", 0) + (volume.get("snapshot") or {}).get("space", 0)
    row = {
        "Name": volume["name"],
        "Node": volume["node"]["name"],
        "Driver": volume["driver"],
        "Size": "N/A" if volume["size"] is None else format_bytes(volume["size"]),
        "Status": _status(volume),
        "Users": ", ".join(volume["services"] + volume["containers"]),
        "Snapshot": describe_snapshot(volume.get("snapshot")),
        "Copies": format_bytes(copies) if copies else "-",
    }
    return {key: escape_control(value) for key, value in row.items()}


def _details(volume: dict[str, Any]) -> dict[str, Any]:
    """Return a volume with Docker's field names, followed by the cluster's fields in the same style."""
    saved = volume.get("snapshot")
    return {
        "CreatedAt": volume["created_at"],
        "Driver": volume["driver"],
        "Labels": volume["labels"],
        "Mountpoint": volume["mountpoint"],
        "Name": volume["name"],
        "Node": volume["node"]["name"],
        "NodeID": volume["node"]["id"],
        "Size": volume["size"],
        "Status": volume["status"],
        "MovedTo": volume["moved_to"],
        "Move": {key.capitalize(): value for key, value in (volume.get("move") or {}).items()} or None,
        "Replica": {
            key.title().replace("_", ""): value for key, value in (volume.get("replica") or {}).items()
        }
        or None,
        "Services": volume["services"],
        "Containers": volume["containers"],
        "Snapshot": saved
        and {"State": saved["state"], "LastGoodAt": saved["last_good_at"], "Error": saved["error"]},
    }


def ls(parsed: ParsedArgs) -> int:
    """List volumes. With --quiet, a name that is on several nodes appears once."""
    if parsed.get_bool("quiet") and not parsed.get_str("format"):
        for name in dict.fromkeys(volume["name"] for volume in _fetch(parsed)):
            echo(escape_control(name))
        return 0
    volumes = _fetch(parsed, size="1")
    headers = _HEADERS | {"Snapshot": "LAST SNAPSHOT", "Copies": "COPIES"}
    columns = tuple(headers if any(volume.get("snapshot") for volume in volumes) else _HEADERS)
    print_list(list(map(_row, volumes)), headers, columns, format_=parsed.get_str("format"), quiet=False)
    return 0


def inspect(parsed: ParsedArgs) -> int:
    """Inspect volumes, with one object for each node that has one."""
    volumes = []
    missing = []
    for name in parsed.args:
        found = _fetch(parsed, name=name, size="1") if name else []
        volumes += found
        if not found:
            missing.append(escape_control(f"volume {name} not found"))
    by_index = {str(index): _details(volume) for index, volume in enumerate(volumes)}
    print_inspect(list(by_index), by_index.__getitem__, parsed.get_str("format"))
    if missing:
        raise CommandError("\n".join(missing))
    return 0


def remove(parsed: ParsedArgs) -> int:
    """Remove volumes, continuing after failures."""
    client = Client(parsed.host, timeout=REMOVE_TIMEOUT)
    query = {"node": parsed.get_str("node")} | {
        key: str(parsed.get_bool(key)) for key in ("force", "no-snapshot")
    }
    return remove_each(
        parsed.args, lambda name: print_remarks(client.call("DELETE", volume_path(name), query=query) or {})
    )


def print_remarks(reply: dict[str, Any]) -> None:
    """Print a reply's notes, which say how to get replaced or removed data back, and its warnings.

    The warnings say why data has no snapshot.
    """
    for line in (*reply.get("notes", ()), *(f"Warning: {text}" for text in reply.get("warnings", ()))):
        warn(escape_control(line))


def use(parsed: ParsedArgs) -> int:
    """Make one node's copy of a volume the one that tasks use."""
    if not parsed.get_str("node"):
        raise CommandError("no node: name the one that has the copy with --node NODE")
    client = Client(parsed.host, timeout=REMOVE_TIMEOUT)
    client.call("POST", f"{volume_path(parsed.args[0])}/use", query={"node": parsed.get_str("node")})
    echo(parsed.args[0])
    return 0
