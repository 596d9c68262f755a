"""Handlers for `swarmpy snapshot create`, `verify`, `ls` and `rm`."""

import time
from typing import Any

from swarmpy.cli.commands.volumes.handlers import describe_exclusion, volume_path
from swarmpy.cli.format.human import escape_control, format_bytes, parse_timestamp, short_id, truncate
from swarmpy.cli.format.output import align_columns, echo, echo_lines, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, path_segment
from swarmpy.client.outage import outlast_outage
from swarmpy.features.snapshots.cli.configure import TIMEOUT

SNAPSHOTS = "/swarmpy/v1/snapshots"
POLL_INTERVAL = 0.25
_HEADERS = {
    "ID": "ID",
    "Time": "TIME",
    "Type": "TYPE",
    "Status": "STATUS",
    "Volumes": "VOLUMES",
    "Size": "SIZE",
    "Error": "ERROR",
}
_STACK_HEADERS = {
    "ID": "ID",
    "Time": "TIME",
    "Reason": "REASON",
    "Status": "STATUS",
    "Volumes": "VOLUMES",
    "Size": "SIZE",
    "Error": "ERROR",
}
_VOLUME_HEADERS = {
    "ID": "VOLUME",
    "Node": "NODE",
    "Status": "STATUS",
    "Time": "LAST GOOD",
    "Size": "SIZE",
    "ResticID": "RESTIC ID",
    "Error": "ERROR",
}


def create(parsed: ParsedArgs) -> int:
    """Take a snapshot. Anything less than a complete one is an error."""
    if (result := _run(parsed, verify=False)) is None:
        return 0
    rows = [
        _volume_row(one) for one in result["volumes"] if not one["retired"] or one["method"] == "excluded"
    ]
    if rows and not parsed.get_bool("quiet"):
        echo_lines(align_columns([["VOLUME", "NODE", "SIZE", "RESULT"], *rows]))
    if result["retention_error"]:
        warn(f"Warning: expired snapshots were not removed: {result['retention_error']}")
    _require_complete(result, "is partial" if result["state"] == "partial" else "failed")
    volumes = (
        f"{result['stored']} volume{'' if result['stored'] == 1 else 's'} ({format_bytes(result['size'])})"
    )
    content = volumes if result.get("scope") else f"the cluster state and {volumes}"
    summary = f"Snapshot {short_id(result['id'])} is complete: {content}"
    echo(result["id"] if parsed.get_bool("quiet") else f"{summary} in {_duration(result)}")
    return 0


def verify(parsed: ParsedArgs) -> int:
    """Have the leader read the repository back."""
    if (result := _run(parsed, verify=True)) is not None:
        _require_complete(result, "failed")
        count = f"{result['stored']} snapshot{'' if result['stored'] == 1 else 's'}"
        echo(f"All data was read back without errors: {count} in {_duration(result)}")
    return 0


def erase(parsed: ParsedArgs) -> int:
    """Erase a removed volume's snapshots, and wait until their data is gone."""
    client = Client(parsed.host)
    result = _follow(parsed, client, client.call("DELETE", f"{volume_path(parsed.args[0])}/snapshots")["id"])
    if error := result["retention_error"]:
        raise CommandError(f"the snapshots may not all be erased: {escape_control(error)}")
    echo(parsed.args[0])
    return 0


def _duration(result: dict[str, Any]) -> str:
    return f"{parse_timestamp(result['ended_at']) - parse_timestamp(result['started_at']):.0f}s"


def _require_complete(result: dict[str, Any], outcome: str) -> None:
    if result["state"] != "complete":
        errors = "".join(f"\n  {escape_control(error)}" for error in result["errors"])
        raise CommandError(f"{result['type']} {short_id(result['id'])} {outcome}:{errors}")


def _volume_row(volume: dict[str, Any]) -> list[str]:
    stored = not volume["error"] and not volume["retired"]
    how = f"frozen for {volume['frozen_for'] / 1e9:.2f}s" if volume["frozen_for"] else "not written to"
    how = "after its command" if volume["method"] == "command" else how
    if volume["error"]:
        result = "FAILED"
    elif stored:
        result = f"stored, {how}"
    else:
        result = describe_exclusion(volume)
    cells = volume["name"], volume["node"]["name"], format_bytes(volume["size"]) if stored else "-", result
    return [escape_control(cell) for cell in cells]


def _run(parsed: ParsedArgs, *, verify: bool) -> dict[str, Any] | None:
    """Start a snapshot or verification and return its result, or None with --detach."""
    client = Client(parsed.host)
    stack = {"stack": parsed.get_str("stack")} if parsed.has("stack") else {}
    key = client.call("POST", SNAPSHOTS, query={"verify": str(verify)} | stack)["id"]
    if parsed.get_bool("detach"):
        echo(key)
        return None
    return _follow(parsed, client, key)


def _follow(parsed: ParsedArgs, client: Client, key: str) -> dict[str, Any]:
    shown = ""
    outlook = "The cluster carries on: see 'swarmpy snapshot ls'."
    while True:
        time.sleep(POLL_INTERVAL)
        result: dict[str, Any] = outlast_outage(lambda: client.get(f"{SNAPSHOTS}/{key}"), warn, outlook)
        pending = result["retention"] == "pending" and not parsed.has("stack")
        if result["ended_at"] and not pending:
            return result
        waiting = "waiting for an earlier snapshot or verification" if result["state"] == "queued" else ""
        progress = "removing expired snapshots" if pending else waiting or result["progress"]
        if progress not in ("", shown) and not parsed.get_bool("quiet"):
            shown = progress
            warn(escape_control(progress))


def _describe(scope: dict[str, Any]) -> str:
    subject = scope["stack"] or ", ".join(scope["volumes"])
    if scope["reason"] == "release":
        return f"{subject} before release {scope['release'] or ''}".rstrip()
    return f"{'stack' if scope['reason'] == 'request' else scope['reason']} {subject}"


def _row(item: dict[str, Any], *, full: bool) -> dict[str, str]:
    error = "; ".join(item["errors"]) or item["retention_error"]
    is_counted = item["restic_id"] and item["stored"] is not None
    row = {
        "ID": item["id"] if full else short_id(item["id"]),
        "Time": item.get("taken_at", item["started_at"])[:19] + "Z",
        "Type": _describe(item["scope"]) if item.get("scope") else item["type"],
        "Status": item["state"],
        "Volumes": str(item["stored"]) if is_counted else "",
        "Size": format_bytes(item["size"]) if is_counted else "",
        "Error": error if full else truncate(error, 100),
        "ResticID": item["restic_id"][:8],
    }
    return {key: escape_control(value) for key, value in row.items()}


def _saved_row(volume: dict[str, Any]) -> dict[str, str]:
    row = {
        "ID": volume["name"],
        "Node": volume["node"]["name"],
        "Status": describe_exclusion(volume) if volume["state"] == "excluded" else volume["state"],
        "Time": volume["last_good_at"][:19] + "Z" if volume["last_good_at"] else "never",
        "Size": format_bytes(volume["size"]) if volume["last_good_at"] else "",
        "ResticID": volume["restic_id"][:8],
        "Directory": volume.get("directory", ""),
        "Error": volume["error"],
    }
    return {key: escape_control(value) for key, value in row.items()}


def ls(parsed: ParsedArgs) -> int:
    """List snapshots. It is an error if the repository cannot be read."""
    stack = parsed.get_str("stack")
    if parsed.has("stack") and (not stack or parsed.get_bool("volumes")):
        raise CommandError("--stack needs the name of a stack, and cannot be combined with --volumes")
    path = f"/swarmpy/v1/stacks/{path_segment(stack)}/snapshots" if stack else SNAPSHOTS
    reply = Client(parsed.host, timeout=TIMEOUT).get(path)
    format_ = parsed.get_str("format")
    items = reply["snapshots"]
    quiet = parsed.get_bool("quiet")
    if quiet:
        items = [item for item in items if item["restic_id"] and item["state"] == "complete"]
    if parsed.get_bool("volumes"):
        rows = list(map(_saved_row, reply["volumes"]))
        headers = _VOLUME_HEADERS
    else:
        rows = [_row(item, full=quiet or bool(format_)) for item in items]
        headers = _HEADERS
        if stack:
            rows = [
                row | {"Reason": escape_control(item["reason"])}
                for row, item in zip(rows, items, strict=True)
            ]
            headers = _STACK_HEADERS
    on_request = {"ResticID": "RESTIC ID"} | (
        {"Directory": "DIRECTORY"} if parsed.get_bool("volumes") else {}
    )
    print_list(rows, headers | on_request, tuple(headers), format_=format_, quiet=quiet)
    if not (quiet or format_) and any(item["restic_id"] for item in items):
        if stack:
            warn(f"To return the stack to a snapshot: swarmpy stack rollback --data --at ID {stack}")
        else:
            warn("To return a volume to a snapshot: swarmpy snapshot restore --overwrite --at ID VOLUME")
    if stack and not reply["snapshots"]:
        warn(escape_control(f"No snapshot has data of a stack {stack}: see 'swarmpy stack ls'"))
    if not reply["settings"]:
        warn("Warning: snapshots are turned off: see 'swarmpy snapshot configure'")
    elif reply["settings"]["suspended"]:
        warn("Warning: snapshots are suspended since the restore: see 'swarmpy snapshot configure'")
    elif reply["settings"]["overdue"]:
        warn("Warning: a complete snapshot is overdue")
    if reply["error"]:
        raise CommandError(f"the list is incomplete, because the repository cannot be read: {reply['error']}")
    return 0
