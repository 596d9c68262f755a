"""Progress display for `node update --wait`: follows the tasks that the update moves off the node."""

import sys
import time
from typing import Any

from swarmpy.cli.commands.node.held_requests import HeldRequests
from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.format.progress import MAX_PROGRESS_BARS, POLL_INTERVAL, ProgressWriter
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.model.reasons import DepartureReason

MAX_FOLLOWED_SERVICES = 100
"""The most services that one poll asks about. The limit keeps the request's URL short enough."""
PLACEMENT_TIMEOUT, START_TIMEOUT = 2.0, 60.0
"""Seconds that the replacements get, once the node is empty, to be assigned to a node and to run."""
LAST_TASK_TIMEOUT = 10.0
"""Seconds that apply instead of `PLACEMENT_TIMEOUT` if a service has no task left. This timeout is longer,
because the command fails when it expires.
"""


def wait_for_node(
    client: Client,
    node_id: str,
    availability: str,
    requests: HeldRequests | None = None,
) -> None:
    """Wait until the node has its requested role and no task is left that must leave it, and then for a
    limited time until the replacements run. Warns of those that have nowhere to go.

    Raises CommandError if a task cannot leave or its replacement does not run, if a service is left without a
    task, if held requests fail, if the node goes down first, or if its availability no longer is
    `availability`. `requests` has what was observed before the update.
    """
    requests = requests or HeldRequests(client)

    def poll(previous: dict[str, Any]) -> Any:
        current = _poll(client, node_id, previous)
        if availability == "drain" or previous["tasks"] or current["tasks"]:
            requests.observe(current)
            return current
        # This update moves no task, so a service without a task has lost it through an earlier change.
        return current | {"stranded": []}

    status = poll({"tasks": []})
    plain = not sys.stdout.isatty() or len(status["tasks"]) > MAX_PROGRESS_BARS
    writer = ProgressWriter(sys.stdout, plain=plain)
    seen = set[str]()
    try:
        while _show(writer, status, seen):
            _check(status, availability)
            time.sleep(POLL_INTERVAL)
            status = poll(status)
        emptied_at = time.monotonic()
        while time.monotonic() - emptied_at < _timeout(status):
            time.sleep(POLL_INTERVAL)
            status = poll(status)
            _show(writer, status, seen)
        if seen:
            wait_for_nodes(client, report=writer.report)
    except KeyboardInterrupt:
        writer.print_line("Operation continuing in background.")
        raise
    if failures := [*_remaining_failures(status), *requests.failures()]:
        raise CommandError("\n".join(map(escape_control, failures)))


def _remaining_failures(status: dict[str, Any]) -> list[str]:
    """Return a line for each failure, and warn of the replacements that have nowhere to go."""
    failures = [
        f"service {name} has no task left: see 'swarmpy explain {name}'"
        for name in status.get("stranded", ())
    ]
    if failures and status["availability"] == "drain":
        command = f"swarmpy node update --availability active {status['name']}"
        failures.append(f"To end the drain, run '{command}'")
    for task in status["tasks"]:
        text = f"task {task['name']} {task['detail']}"
        if _is_unplaced(task):
            warn(escape_control(f"Warning: {text}"))
        else:
            text += f", and is not running after {START_TIMEOUT:g} s: {'; '.join(task.get('waits', ()))}"
            failures.append(text.removesuffix(": "))
    return failures


def _is_unplaced(task: dict[str, Any]) -> bool:
    return task["replacement"] in ("", "new", "pending")


def _timeout(status: dict[str, Any]) -> float:
    if not status["tasks"]:
        return 0
    if not all(map(_is_unplaced, status["tasks"])):
        return START_TIMEOUT
    return LAST_TASK_TIMEOUT if status.get("stranded") else PLACEMENT_TIMEOUT


def _poll(client: Client, node_id: str, previous: dict[str, Any]) -> Any:
    """Read the progress of the node's update.

    A slot that was in `previous` stays in the result until a task serves it, even if the slot's task history
    no longer mentions the node.
    """
    names = {task["name"] for task in previous["tasks"]}
    services = sorted({task.get("service", "") for task in previous["tasks"]} - {""})
    path = f"/swarmpy/v1/nodes/{node_id}/progress"
    follow = ",".join(services[:MAX_FOLLOWED_SERVICES])
    status = outlast_outage(lambda: client.get(path, follow=follow), warn)
    names -= {task["name"] for task in status["tasks"]}
    unserved = [task for task in status.get("unserved", ()) if task["name"] in names]
    return status | {"tasks": [*status["tasks"], *unserved]}


def _show(writer: ProgressWriter, status: dict[str, Any], seen: set[str]) -> bool:
    """Update the display, and return whether the node has yet to change its role or stop a task."""
    details = {task["name"]: task["detail"] for task in status["tasks"]}
    seen.update(details)
    for name in sorted(seen):
        writer.update_line(escape_control(name), escape_control(details.get(name, "done")))
    remaining = sum(not task["left"] for task in status["tasks"])
    text = "changing role" if status["role_pending"] else f"tasks left to move: {remaining}"
    writer.update_line("overall progress", text)
    return bool(remaining or status["role_pending"])


def _check(status: dict[str, Any], availability: str) -> None:
    name = escape_control(status["name"])
    if status["availability"] != availability:
        raise CommandError(f"stopped waiting: node {name} was set to {status['availability']} meanwhile")
    for item in filter(lambda task: task.get("error"), status["tasks"]):
        text = f"{item['name']} cannot leave node {name}"
        if item.get("reason") == DepartureReason.NODE_PROBLEM:
            raise CommandError(escape_control(f"{text}: {item['error']}. The other tasks go on moving."))
        advice = "see `swarmpy volume ls`"
        if service := item.get("service"):
            text += ", and keeps running there"
            advice = (
                f"see 'swarmpy explain {service}'. To stop it all the same, run 'swarmpy service update "
                f"--label-add io.swarmpy.move-timeout=0s {service}'"
            )
        text += f": {item['error']}. The leader keeps trying: {advice}."
        if any(not task["left"] and not task.get("error") for task in status["tasks"]):
            text += (
                f" Other tasks are still moving: keep node {name} up until 'swarmpy volume ls' shows no "
                "volume as moving."
            )
        raise CommandError(escape_control(text))
    if status["state"] == "down":
        raise CommandError(
            f"node {name} is down, so it cannot confirm the change: its tasks are rescheduled, but their "
            "containers may run until it reconnects"
        )
