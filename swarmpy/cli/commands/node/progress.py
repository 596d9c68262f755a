"""Progress display for `node update --wait`: follows the tasks that the update moves off the node."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.format.progress import MAX_PROGRESS_BARS, POLL_INTERVAL, ProgressWriter
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client

MAX_UNAVAILABLE_POLLS = 5
"""Consecutive polls that may find no leader. The daemon itself waits for one before it fails a poll."""
PLACEMENT_TIMEOUT, START_TIMEOUT = 2.0, 60.0
"""Seconds that the replacements get, once the node is empty, to be assigned to a node and to run."""


def wait_for_node(
    client: Client, node_id: str, availability: str, now: Callable[[], float] = time.monotonic
) -> None:
    """Wait until the node has its requested role and no task is left that must leave it, and then for a
    limited time until the replacements run. Warns of those that do not.

    Raises CommandError if the node goes down first, or if its availability no longer is `availability`.
    """
    status = _poll(client, node_id)
    plain = not sys.stdout.isatty() or len(status["tasks"]) > MAX_PROGRESS_BARS
    writer, seen = ProgressWriter(sys.stdout, plain=plain), set[str]()
    try:
        while _show(writer, status, seen):
            _check(status, availability)
            time.sleep(POLL_INTERVAL)
            status = _poll(client, node_id)
        emptied_at = now()
        while now() - emptied_at < max(map(_timeout, status["tasks"]), default=0):
            time.sleep(POLL_INTERVAL)
            status = _poll(client, node_id)
            _show(writer, status, seen)
    except KeyboardInterrupt:
        writer.print_line("Operation continuing in background.")
        raise
    for task in status["tasks"]:
        text = f"Warning: task {task['name']} {task['detail']}"
        if waits := task.get("waits"):
            text += f", and is not running after {START_TIMEOUT:g} s: {'; '.join(waits)}"
        warn(escape_control(text))


def _timeout(task: dict[str, Any]) -> float:
    return PLACEMENT_TIMEOUT if task["replacement"] in ("", "new", "pending") else START_TIMEOUT


def _poll(client: Client, node_id: str) -> Any:
    path = f"/swarmpy/v1/nodes/{node_id}/progress"
    for _ in range(MAX_UNAVAILABLE_POLLS):
        try:
            return client.get(path)
        except ApiError as error:
            if error.status != 503:
                raise
            time.sleep(POLL_INTERVAL)
    return client.get(path)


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
        raise CommandError(escape_control(
            f"{item['name']} cannot leave node {name}: {item['error']}. The leader keeps trying: see "
            "`swarmpy volume ls`."
        ))  # fmt: skip
    if status["state"] == "down":
        raise CommandError(
            f"node {name} is down, so it cannot confirm the change: its tasks are rescheduled, but their "
            "containers may run until it reconnects"
        )
