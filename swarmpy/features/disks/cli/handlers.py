"""Handlers for `swarmpy system df` and `prune`."""

import json
import re
import sys
from typing import Any

from swarmpy.cli.commands.node.usage import percent_used
from swarmpy.cli.format.human import escape_control, format_bytes, natural_sort_key
from swarmpy.cli.format.output import align_columns, echo, echo_lines, echo_verbatim, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client

SYSTEM = "/swarmpy/v1/system"
TIMEOUT = 3600.0
_DF_HEADER = ["NODE", "DIRECTORY", "SIZE", "FREE", "USE%", "INODES%", "TASK LOGS", "RECLAIMABLE", "STATE"]


def _call(parsed: ParsedArgs, method: str, name: str, **query: str) -> Any:
    reply = Client(parsed.host, timeout=TIMEOUT).call(method, f"{SYSTEM}/{name}", query=query)
    reply["nodes"].sort(key=lambda node: natural_sort_key(node["name"]))
    return reply


def _size(items: list[dict[str, Any]]) -> str:
    return format_bytes(sum(item["size"] for item in items))


def df(parsed: ParsedArgs) -> int:
    """Print each node's disks. A node that does not answer gets a warning."""
    reply = _call(parsed, "GET", "df")
    if parsed.get_str("format") == "json":
        echo_verbatim(json.dumps(reply))
    else:
        pushed = reply["pushed"]
        threshold = reply["threshold"]
        echo_lines(align_columns([_DF_HEADER, *(row for node in reply["nodes"] for row in _df_rows(node))]))
        echo(
            f"\nPushed images: {pushed['count']}, {format_bytes(pushed['size'])} on each manager, "
            f"{format_bytes(pushed['reclaimed_bytes'])} reclaimable\n"
            f"Automatic cleanup: {f'from {threshold}%' if threshold else 'off'}\n"
            f"Log rotation: {'on' if reply['log_rotation'] else 'off'}"
        )
    for node in reply["nodes"]:
        if node["error"]:
            warn(escape_control(f"Warning: no figures from {node['name']}: {node['error']}"))
    return 0


def _df_rows(node: dict[str, Any]) -> list[list[str]]:
    if not node["usage"]:
        return [[node["name"], *["-"] * 7, "unknown"]]
    totals = [format_bytes(node["log_bytes"]), _size(node["removed"]), node["disk_state"] or "ok"]
    return [
        [
            node["name"],
            disk["path"],
            format_bytes(disk["used_bytes"] + disk["free_bytes"]),
            format_bytes(disk["free_bytes"]),
            percent_used(disk, "bytes"),
            percent_used(disk, "inodes"),
            *(totals if index == 0 else ()),
        ]
        for index, disk in enumerate(node["usage"]["disks"])
    ]


def prune(parsed: ParsedArgs) -> int:
    """Remove what nothing needs. Fails if a node was left out or could not remove something."""
    dry_run = parsed.get_bool("dry-run")
    if not dry_run and sys.stderr.isatty():
        warn("Pruning all nodes. Large images can take minutes.")
    reply = _call(parsed, "POST", "prune", dry_run=str(dry_run))
    verb = "would remove" if dry_run else "removed"
    pushed = reply["pushed"]
    lines = [f"managers: {verb} {image['name']} ({image['id'][7:19]})" for image in pushed["removed"]]
    if lines:
        size = format_bytes(pushed["reclaimed_bytes"])
        lines.append(f"managers: {'would reclaim' if dry_run else 'reclaimed'} {size} in each store")
    failures = []
    for node in reply["nodes"]:
        name = node["name"]
        lines += (f"{name}: {line}" for line in _removal_lines(node, dry_run=dry_run))
        failures += [
            f"{name}: cannot remove {_short(item['name'])}: {item['error']}"
            for item in node["removed"]
            if item["error"]
        ]
        if node["error"]:
            failures.append(f"{name} was not {'checked' if dry_run else 'pruned'}: {node['error']}")
    echo_lines(lines or ([] if failures else ["Nothing to remove"]))
    if failures:
        raise CommandError("\n".join(map(escape_control, failures)))
    return 0


def _removal_lines(node: dict[str, Any], *, dry_run: bool) -> list[str]:
    verb = "would remove" if dry_run else "removed"
    done = [one for one in node["removed"] if not one["error"]]
    cache = [item for item in done if item["kind"] != "image"]
    lines = [f"{verb} {_short(item['name'])} ({_size([item])})" for item in done if item["kind"] == "image"]
    if cache:
        lines.append(f"{verb} build cache ({_size(cache)})")
    if done and node["usage"]:
        freed = format_bytes(node["freed_bytes"])
        lines.append(f"would reclaim up to {_size(done)}" if dry_run else f"reclaimed {freed}")
    return lines


def _short(name: str) -> str:
    return re.sub(r"(?<=[0-9a-f]{12})[0-9a-f]{52}$", "", name)
