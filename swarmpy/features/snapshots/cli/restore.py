"""Handlers for `swarmpy snapshot restore` and `swarmpy restore --from-snapshot`."""

import shlex
import sys
import time
from collections.abc import Iterator
from typing import Any

from swarmpy.cli.commands.backup.report import describe, next_steps, restore_query, taken
from swarmpy.cli.commands.backup.times import snapshot_query
from swarmpy.cli.commands.swarm.handlers import connect_or_start_daemon, report_interrupted
from swarmpy.cli.commands.volumes.handlers import volume_path
from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import escape_control, format_bytes, time_ago
from swarmpy.cli.format.output import echo, echo_lines, print_list
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, path_segment
from swarmpy.client.outage import outlast_outage
from swarmpy.features.snapshots.cli.repository import read_repository

RESTORES = "/swarmpy/v1/restores"
POLL_INTERVAL = 0.5
_HEADERS = {"Name": "VOLUME", "From": "FROM", "Taken": "TAKEN", "Size": "SIZE", "Status": "STATUS"}
_NO_RESULT = "the daemon ended the restore without a result: check `swarmpy snapshot restore --list`"
_CONTINUES = "The restore continues: see `swarmpy snapshot restore --list`, or use --cancel."

Json = dict[str, Any]


def _snapshot_query(parsed: ParsedArgs) -> dict[str, str]:
    return {"cluster": parsed.get_str("cluster")} | snapshot_query(parsed)


def _events(
    client: Client, path: str, query: dict[str, str], progress: Progress, body: Any = None
) -> Iterator[Json]:
    """Start an operation, and show and yield its events. Raises CommandError unless it succeeds."""
    yield from progress.follow(client, path, query, body)
    if not progress.done:
        raise CommandError(_NO_RESULT)


def restore_volume(parsed: ParsedArgs) -> int:
    """Restore a volume or a lost node's volumes from a snapshot, or cancel or list the restores."""
    client = Client(parsed.host)
    for flag in ("as", "from", "node"):
        if parsed.has(flag) and not parsed.get_str(flag):
            raise CommandError(f"--{flag} is empty: give it a name, or leave it out")
    if parsed.has("from") and not parsed.args and not parsed.get_bool("list"):
        return _restore_node(client, parsed)
    if parsed.get_bool("list") == bool(parsed.args):
        raise CommandError("name one volume, or use --from NODE or --list without one")
    if parsed.get_bool("plan"):
        raise CommandError("--plan shows the restore of a whole node: use it with --from NODE and no volume")
    mode, allowed = ("cancel", ("from",)) if parsed.args else ("list", ())
    if parsed.get_bool(mode):
        for flag in ("at", "as", "cancel", "cluster", "from", "no-snapshot", "node", "overwrite"):
            if parsed.has(flag) and flag not in (mode, *allowed):
                raise CommandError(f"--{flag} cannot be combined with --{mode}")
    if not parsed.args:
        _print_restores(client.get(RESTORES)["restores"])
        return 0
    path = f"{volume_path(parsed.args[0])}/restore"
    query = {"from": parsed.get_str("from")}
    if parsed.get_bool("cancel"):
        client.call("DELETE", path, query=query)
        return 0
    query |= _snapshot_query(parsed) | {key: parsed.get_str(key) for key in ("as", "node")}
    query |= {key: str(int(parsed.get_bool(key))) for key in ("no-snapshot", "overwrite")}
    with Progress(quiet=parsed.get_bool("quiet")) as progress:
        try:
            list(_events(client, path, query, progress))
        except KeyboardInterrupt:
            progress.say(_CONTINUES)
            raise
    echo(query["as"] or parsed.args[0])
    return 0


def _restore_node(client: Client, parsed: ParsedArgs) -> int:
    for flag in ("as", "cancel", "cluster", "no-snapshot", "overwrite"):
        if parsed.has(flag):
            raise CommandError(f"--{flag} is for one volume: name it, or leave the flag out")
    is_plan = parsed.get_bool("plan")
    path = f"/swarmpy/v1/nodes/{path_segment(parsed.get_str('from'))}/restore"
    query = snapshot_query(parsed) | {"node": parsed.get_str("node"), "plan": str(int(is_plan))}
    with Progress(quiet=parsed.get_bool("quiet")) as progress:
        try:
            for event in _events(client, path, query, progress):
                if "plan" in event:
                    echo_lines(map(escape_control, _describe_plan(event["plan"])))
                    sys.stdout.flush()
        except KeyboardInterrupt:
            if not is_plan:
                progress.say(_CONTINUES)
            raise
    echo("Nothing was restored." if is_plan else f"The data of node {parsed.get_str('from')} is restored.")
    return 0


def _describe_plan(plan: Json) -> Iterator[str]:
    yield f"{plan['name']}:"
    for volume in plan["volumes"]:
        yield (
            f"  + volume {volume['name']} on {volume['to']}: {format_bytes(volume['size'])} as of "
            f"{volume['taken_at'][:19]}Z ({time_ago(volume['taken_at'])}), snapshot {volume['snapshot']}"
        )
    yield from (f"  Note: {note}" for note in plan["notes"])


def _status(restore: Json) -> str:
    if restore["error"]:
        return f"{'failed on ' + restore['to'] if restore['to'] else 'waiting'}: {restore['error']}"
    if not restore["to"]:
        return f"waiting for node {restore['from']}"
    percent = f" {min(99, 100 * restore['bytes'] // restore['total'])}%" if restore["total"] else ""
    return f"restoring on {restore['to']} ({restore['phase']}{percent if restore['bytes'] else ''})"


def _print_restores(restores: list[Json]) -> None:
    cells = (
        (item["name"], item["from"], time_ago(item["taken_at"]), format_bytes(item["total"]), _status(item))
        for item in restores
    )
    rows = [dict(zip(_HEADERS, map(escape_control, row), strict=True)) for row in cells]
    print_list(rows, _HEADERS, tuple(_HEADERS), format_="", quiet=False)


def restore_cluster(parsed: ParsedArgs) -> int:
    """Restore a cluster from a snapshot and follow its volumes, or only list what would return."""
    query = restore_query(parsed) | _snapshot_query(parsed)
    repository = read_repository(parsed, parsed.get_str("from-snapshot"))
    client = connect_or_start_daemon(parsed)
    reply = Json()
    with Progress(quiet=False) as progress:
        try:
            for event in _events(client, "/swarmpy/v1/restore/snapshot", query, progress, repository):
                reply |= event
                if "snapshot" in event:
                    echo_lines(describe(event["backup"], from_file=False))
                    echo_lines(_describe_volumes(event["snapshot"]))
        except KeyboardInterrupt:
            if parsed.get_bool("dry-run"):
                raise
            return report_interrupted("restore the cluster")
    if parsed.get_bool("dry-run"):
        echo_lines(["", "Nothing was restored."])
        return 0
    echo_lines(next_steps(reply, nodes_lost=not reply["manager"]["grace_period"]))
    echo_lines(_missing_steps(reply["snapshot"]["missing"]))
    return _follow_volumes(client, reply)


def _describe_volumes(snapshot: Json) -> Iterator[str]:
    def copy(item: Json) -> str:
        users = f" for {', '.join(item['users'])}" if item.get("users") else ""
        return f"{item['name']} of {item['from']}{users}"

    sections = {
        "Volumes:": [
            f"{copy(item)}: {format_bytes(item['total'])}, {taken(item['taken_at'])}"
            for item in snapshot["volumes"]
        ]
        or ["none"],
        "Missing:": [f"{copy(item)}: excluded, or never stored" for item in snapshot["missing"]],
        "Skipped:": [f"{copy(item)}: an old copy, or removed" for item in snapshot["skipped"]],
        "Failed:": snapshot["errors"],
    }
    for title, lines in sections.items():
        yield from (f"{'' if number else title:11}{line}" for number, line in enumerate(lines))


def _missing_steps(missing: list[Json]) -> Iterator[str]:
    if missing:
        yield from (
            "",
            "The snapshot has no data for some volumes. A task that is tied to one waits until you",
        )
        yield from ("import a copy with 'swarmpy volume import', or let it start empty:", "")
    for item in missing:  # by ID, because a new machine may have the old one's name
        yield f"    swarmpy volume rm --force --node {shlex.join((item['node_id'], item['name']))}"


def _follow_volumes(client: Client, reply: Json) -> int:
    """Wait for the restores that can run now. It is an error if one has failed or fits no node."""
    if not reply["snapshot"]["volumes"]:
        return 0
    echo("")
    awaits_workers = bool(reply["manager"]["grace_period"])
    with Progress(quiet=False) as progress:
        progress.say("Restoring the volumes. That continues if you interrupt this command.")
        while True:
            restores = outlast_outage(lambda: client.get(RESTORES), progress.say)["restores"]
            active = [item for item in restores if not item["error"] and (item["to"] or not awaits_workers)]
            if not active:
                break
            done, total = (sum(item[key] for item in active) for key in ("bytes", "total"))
            progress.count(f"{len(active)} left", done, total)
            time.sleep(POLL_INTERVAL)
    if not restores:
        echo("All volumes in the snapshot are restored.")
        return 0
    echo_lines(["These volumes are not restored yet, and their tasks wait. The cluster keeps trying:", ""])
    _print_restores(restores)
    if any(item["failed"] or item["error"] for item in restores):
        raise CommandError(
            "the cluster is restored, but not all volumes: see `swarmpy snapshot restore --list`"
        )
    return 0
