"""What the lists of stacks and releases say about the stacks that follow a git repository."""

from typing import Any

from swarmpy.cli.format.human import escape_control, time_ago, truncate
from swarmpy.cli.format.output import echo, warn
from swarmpy.client.api import ApiError, Client

HEADERS = {
    "Branch": "BRANCH",
    "Commit": "COMMIT",
    "Author": "AUTHOR",
    "Subject": "SUBJECT",
    "State": "STATE",
    "LastPoll": "LAST CHANGE",
    "Preview": "PREVIEW",
    "Overrides": "OVERRIDES",
}


def by_stack(client: Client) -> dict[str, dict[str, Any]]:
    """Return the status of each followed stack, or nothing if the daemon refuses the request."""
    try:
        return {item["stack"]: item for item in client.get("/swarmpy/v1/follows")["follows"]}
    except ApiError:
        return {}


def forget(client: Client, name: str) -> bool:
    """Delete the settings that an unfollowed stack has kept. Return whether it had any."""
    try:
        if name not in client.get("/swarmpy/v1/follows").get("unfollowed", ()):
            return False
    except ApiError:
        return False
    try:
        reply = client.call("DELETE", f"/swarmpy/v1/stacks/{name}/follow", query={"forget": "true"})
    except ApiError as error:
        if error.status != 403:
            raise
        warn(f"Warning: the stored variables, files and routes of {name} stay until an admin removes it")
    else:
        echo(f"Removing the stored variables, files, routes and credentials of {name}")
        for preview in reply["previews"]:
            echo(f"Removing the preview {preview} with its volumes")
    return True


def cells(follow: dict[str, Any] | None) -> dict[str, str]:
    """Return the values for `HEADERS`."""
    if follow is None:
        return dict.fromkeys(HEADERS, "")
    build = follow["build"] or {}
    row = {
        "Branch": truncate(follow["branch"], 30),
        "Commit": build.get("commit", "")[:7],
        "Author": truncate(build.get("author", ""), 20),
        "Subject": truncate(build.get("subject", ""), 40),
        "State": follow["state"],
        "LastPoll": time_ago(follow["polled_at"]) if follow["polled_at"] else "",
        "Preview": follow["host"],
        "Overrides": ", ".join(item["summary"] for item in follow.get("overrides", ())),
    }
    return {key: escape_control(value) for key, value in row.items()}
