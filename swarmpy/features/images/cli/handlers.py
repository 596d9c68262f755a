"""Handlers for `swarmpy image push`, `ls`, `prune` and `untag`."""

import json
from collections.abc import Collection
from typing import Any

from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import escape_control, format_bytes, time_ago
from swarmpy.cli.format.output import echo, print_list, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, is_tcp
lazy from swarmpy.features.images.cli.upload import upload

IMAGES = "/swarmpy/v1/images"
TIMEOUT = 3600.0
"""Seconds to wait for all nodes to delete their images."""
_HEADERS = {
    "Name": "NAME",
    "ID": "IMAGE ID",
    "Pushed": "PUSHED",
    "Size": "SIZE",
    "Copies": "COPIES",
    "Nodes": "NODES",
    "Users": "USED BY",
    "Platforms": "PLATFORMS",
}
Json = dict[str, Any]


def push_image(
    client: Client,
    name: str,
    *,
    quiet: bool,
    dry_run: bool = False,
    only: Collection[str] = (),
    sources: Collection[str] = (),
) -> Json:
    """Push an image, showing the progress, and return its description. Raises CommandError."""
    pending = b""
    query = {"name": name, "dry_run": str(dry_run)}
    query |= {key: ",".join(items) for key, items in (("platform", only), ("source", sources)) if items}
    with Progress(quiet=quiet) as progress:
        if is_tcp(client.host):
            chunks = upload(client, query, only, sources, progress)
        else:
            chunks = client.stream(f"{IMAGES}/push", query, method="POST")
        for chunk in chunks:
            *lines, pending = (pending + chunk).split(b"\n")
            for event in map(json.loads, lines):
                if "bytes" in event:
                    progress.count(event["image"], event["bytes"], event["total"])
                else:
                    progress.handle(event)
    if not progress.done:
        raise CommandError(f"the daemon stopped before {name} was pushed: push it again")
    return dict(event)


def push(parsed: ParsedArgs) -> int:
    """Push images, and print the pinned reference of each."""
    only = parsed.get_list("platform")
    for name in parsed.args:
        image = push_image(Client(parsed.host), name, quiet=parsed.get_bool("quiet"), only=only)
        echo(f"{image['name']}@{image['id']}")
    return 0


def _short(image_id: str) -> str:
    return image_id.removeprefix("sha256:")[:12]


def _row(image: Json, *, full: bool) -> dict[str, str]:
    users = (
        use["service"] + ("" if use["reason"] == "spec" else f" ({use['reason']})")
        for use in image["used_by"]
    )
    row = {
        "Name": ", ".join(image["tags"]) or f"{image['name']} (old)",
        "ID": image["id"] if full else _short(image["id"]),
        "Pushed": time_ago(image["pushed_at"]),
        "Size": format_bytes(image["size"]),
        "Copies": str(len(image["copies"])),
        "Nodes": ", ".join(node["name"] for node in image["nodes"]) if full else str(len(image["nodes"])),
        "Users": ", ".join(users),
        "Platforms": ", ".join(
            "/".join(one[key] for key in ("os", "architecture", "variant") if key in one)
            for one in image["platforms"]
        ),
    }
    return {key: escape_control(value) for key, value in row.items()}


def ls(parsed: ParsedArgs) -> int:
    """List the pushed images."""
    reply = Client(parsed.host).get(IMAGES)
    for node in reply["unreachable"]:
        warn(escape_control(f"Warning: the images of node {node['name']} are not counted: {node['error']}"))
    rows = [_row(image, full=parsed.get_bool("no-trunc")) for image in reply["images"]]
    several = any(len(image["platforms"]) > 1 for image in reply["images"])
    columns = tuple(key for key in _HEADERS if several or key != "Platforms")
    print_list(rows, _HEADERS, columns, format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet"))
    for image in reply["images"]:
        if not image["copies"]:
            warn(f"Warning: no reachable node stores {image['name']} ({_short(image['id'])}): push it again")
    return 0


def prune(parsed: ParsedArgs) -> int:
    """Remove the images that nothing needs. Fails if a reachable node could not remove one."""
    dry_run = parsed.get_bool("dry-run")
    reply = Client(parsed.host, timeout=TIMEOUT).call(
        "POST", f"{IMAGES}/prune", query={"dry_run": str(dry_run)}
    )
    names = {image["id"]: f"{image['name']} ({_short(image['id'])})" for image in reply["images"]}
    removed: dict[str, list[str]] = {image_id: ["the managers' stores"] for image_id in names}
    for copy in reply["copies"]:
        if not copy["error"]:
            removed.setdefault(copy["id"], []).append(copy["node"]["name"])
    for image_id, places in removed.items():
        name = names.get(image_id, _short(image_id))
        echo(escape_control(f"{'Would remove' if dry_run else 'Removed'} {name} from {', '.join(places)}"))
    size = format_bytes(reply["reclaimed_bytes"])
    if names:
        echo(f"{'Would reclaim' if dry_run else 'Reclaimed'} {size} in each store")
    else:
        echo("No unused images")
    for node in reply["unreachable"]:
        warn(
            escape_control(f"Warning: node {node['name']} was skipped, so prune again later: {node['error']}")
        )
    failures = [
        escape_control(f"cannot remove {_short(copy['id'])} from {copy['node']['name']}: {copy['error']}")
        for copy in reply["copies"]
        if copy["error"]
    ]
    if failures:
        raise CommandError("\n".join(failures))
    return 0


def untag(parsed: ParsedArgs) -> int:
    """Remove names, continuing after failures."""
    client = Client(parsed.host)
    return remove_each(parsed.args, lambda name: client.call("POST", f"{IMAGES}/untag", query={"name": name}))
