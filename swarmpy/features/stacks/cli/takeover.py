"""What `--take-over` adds to `stack deploy` and `stack follow`: its progress, and how it has ended."""

import time
from collections.abc import Container, Iterator
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.format.progress import POLL_INTERVAL
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.features.stacks.cli import releases

Json = dict[str, Any]
_ENDED = ("done", "failed", "removed", "returned")
_PROGRESS = {
    "preparing": "Pulling the images and copying the data, while Compose's containers serve",
    "stopping": "Stopping Compose's containers",
    "saving": "Taking a snapshot",
    "trial": "Starting the stack",
    "returning": "Removing the stack",
    "restarting": "Starting Compose's containers again",
}


def path(parsed: ParsedArgs) -> str:
    """Return the API path below which the command checks and deploys its stack."""
    stack = f"/swarmpy/v1/stacks/{parsed.args[0]}"
    return f"{stack}/take-over" if parsed.get_bool("take-over") else stack


def follow(client: Client, name: str, until: Container[str] = _ENDED, shown: str = "") -> Json:
    """Print each phase after `shown`, and what delays it.

    Return the take-over once its phase is in `until`.
    """
    error = ""
    try:
        while True:
            found: Json = outlast_outage(lambda: client.get(f"/swarmpy/v1/stacks/{name}/take-over"), warn)
            if found["phase"] != shown and found["phase"] in _PROGRESS:
                restores = found["phase"] == "returning" and found["restores_data"]
                echo(_PROGRESS[found["phase"]] + (", and restoring the snapshot" if restores else ""))
            if found["error"] not in ("", error):
                warn(escape_control(f"Waiting: {found['error']}"))
            shown, error = found["phase"], found["error"]
            if shown in until:
                return found
            time.sleep(POLL_INTERVAL)
    except KeyboardInterrupt:
        echo("Operation continuing in background.")
        raise


def wait(client: Client, name: str, number: int, *, quiet: bool) -> None:
    """Show a take-over and its release until both have ended. Raises CommandError if the release fails."""
    begun = follow(client, name, ("trial", "returning", "restarting", *_ENDED))
    release = releases.wait(client, name, number, quiet=quiet)[0]
    if release["state"] == "failed":
        warn(escape_control(f"Release {number} failed: {release['reason']}"))
    found = follow(client, name, shown=begun["phase"])
    if found["phase"] == "returned":
        print_return(name, found)
        raise CommandError(f"the take-over failed, and Compose runs project {name} as before")
    if release["state"] != "succeeded":
        lines = [f"release {number} has not succeeded, and the stack has changed since: see 'swarmpy status'"]
        if found["phase"] == "failed":
            lines = [f"the take-over failed, and the data stays as it is, because {found['reason']}."]
        raise CommandError("\n".join(map(escape_control, [*lines, *_ways_out(name, found)])))
    releases.check_outcome(client, name, number, quiet=quiet)
    echo(escape_control(f"Stack {name} has taken over from Compose{_downtime(found)}"))
    for line in (*_expiry(found), *_ways_out(name, found)):
        echo(escape_control(line))


def _downtime(found: Json) -> str:
    return "" if found["downtime"] is None else f"; the site was down for {found['downtime']:.1f} s"


def _expiry(found: Json) -> Iterator[str]:
    yield f"The old containers stay on node {found['node']}, stopped, until {found['expires_at'][:10]}"
    for container in (one for one in found["containers"] if one["files"]):
        yield (
            f"Container {container['name']} stays until you remove it, because it has files outside its "
            f"mounts: {', '.join(container['files'])}"
        )


def _ways_out(name: str, found: Json) -> list[str]:
    if found["down"]:
        return [f"Deploy a fix, or run 'swarmpy stack rm {name}' and then 'docker compose up -d'"]
    lines = [f"To go back to Compose: swarmpy stack hand-back {name}"]
    if found["snapshot"] and not found["lacks"]:
        lines.append(
            f"To go back with the data of before the take-over: swarmpy stack hand-back --data {name}"
        )
    return lines


def print_return(name: str, found: Json) -> None:
    """Print which data Compose's containers run on again. Raises CommandError if some of them do not run."""
    if not found["has_stopped"]:
        echo("Compose's containers were not stopped")
        return
    data = (
        f"the data of snapshot {found['snapshot']}" if found["restores_data"] else "the data as it was left"
    )
    if found["replaced"] and not found["restores_data"]:
        data = f"data of which some may be from snapshot {found['snapshot']}"
    if not found["down"]:
        where = f"on node {found['node']}, on {data}"
        if found["downtime"] is not None:  # nothing probes them, so the site's own downtime is unknown
            where += f"; they started after {found['downtime']:.1f} s, and may need longer to serve"
        echo(escape_control(f"Compose's containers run again {where}"))
    if found["replaced"]:
        echo("What the stack had written is kept for a week. To get it back, run 'docker compose stop', and:")
        for command in found["restore_commands"]:
            echo(escape_control(f"  {command}"))
    if found["is_followed"]:
        echo(f"Commits are refused while they run. To stop those attempts: swarmpy stack unfollow {name}")
    if found["down"]:
        message = (
            f"project {name} is Compose's again, on {data}, but {', '.join(found['down'])} does not run: see "
            f"'docker compose ps -a' and 'docker compose logs' on node {found['node']}"
        )
        raise CommandError(escape_control(message))
