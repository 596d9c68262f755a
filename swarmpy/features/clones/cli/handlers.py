"""Handler for `swarmpy stack clone`."""

import sys
from collections.abc import Iterator
from typing import Any

from swarmpy.cli.commands.backup.times import snapshot_fields
from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import escape_control, format_bytes
from swarmpy.cli.format.output import echo, echo_lines
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli import releases, report
from swarmpy.features.stacks.cli.handlers import validate_stack_name
from swarmpy.features.stacks.cli.warning_log import WarningLog


def clone(parsed: ParsedArgs) -> int:
    """Start the clone's release, describe it, and wait until it serves."""
    client = Client(parsed.host)
    source, target = map(validate_stack_name, parsed.args)
    quiet = parsed.get_bool("quiet")
    request = {
        "Target": target,
        "Routes": parsed.get_list("route"),
        "Overwrite": parsed.get_bool("overwrite"),
        "NoIsolation": parsed.get_bool("no-isolation"),
    } | snapshot_fields(parsed)
    with Progress(quiet=quiet) as progress:
        events = list(progress.follow(client, f"/swarmpy/v1/stacks/{source}/clone", {}, request))
    result = next((event["clone"] for event in events if "clone" in event), None)
    if result is None:
        raise CommandError(f"the daemon gave no result: see 'swarmpy stack history {target}'")
    report.print_warnings(None, result["steps"], WarningLog())
    report.print_steps(result["steps"])
    echo_lines(map(escape_control, _describe(source, target, result)))
    sys.stdout.flush()  # a pipe must get the password even if the wait is killed
    undo = result.get("undo")
    try:
        if parsed.get_bool("detach"):
            return 0
        release, _ = releases.wait(client, target, result["release"], quiet=quiet)
        undo = undo and releases.undo_of(target, release, undo)
    # Print the undo command even if the wait is interrupted, and the snapshot's ID is not known yet.
    finally:
        if undo:
            echo(escape_control(f"To get the clone's earlier data back: {undo}"))
    if release["state"] != "succeeded":
        raise CommandError(escape_control(_failure(target, release, result)))
    echo(f"Stack {target} is a clone of {source}, and is running")
    return 0


def _describe(source: str, target: str, result: dict[str, Any]) -> Iterator[str]:
    for volume in result["volumes"]:
        size = format_bytes(volume["size"])
        yield f"Copying {size} of {volume['taken_at'][:19]}Z to volume {volume['name']} on {volume['node']}"
    yield from (f"Note: {note}" for note in result["notes"])
    if result["isolated"]:
        yield (
            f"The tasks of {target} reach only each other: no internet, no other stack and no node. "
            f"'swarmpy stack clone --no-isolation {source} {target}' lifts that."
        )
    else:
        yield f"The tasks of {target} reach the internet and the nodes, with the credentials of {source}."
    if result["readers"]:
        yield f"These users of {target} get the data and secrets of {source}: {', '.join(result['readers'])}"
    if "password" in result:
        yield from (f"Address: {url}" for url in result["urls"])
        yield f"Its routes need the user {result['user']} and this password, which is not shown again:"
        yield f"  {result['password']}"


def _failure(target: str, release: releases.Release, result: dict[str, Any]) -> str:
    text = f"release {release['number']} of {target} did not succeed: {release['reason']}"
    if not release["changed"]:
        return text
    cause = "Its isolation may be the cause. " if result["isolated"] else ""
    return f"{text}. {cause}See 'swarmpy explain', or remove it with 'swarmpy stack rm {target}'"
