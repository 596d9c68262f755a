"""`swarmpy stack ls | ps | services | settings | rm`. As in Swarm, a stack is the objects with its label."""

import re
import time
from collections import Counter
from collections.abc import Iterable
from functools import partial
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.handlers import print_services
from swarmpy.cli.commands.service.waiting.progress import RUNNING, STATE_ORDER
from swarmpy.cli.commands.task_table import print_tasks
from swarmpy.cli.format.human import escape_control, natural_sort_key
from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.format.progress import POLL_INTERVAL
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client, filter_query, is_tcp
from swarmpy.client.outage import outlast_outage
from swarmpy.features.stacks.cli import followed
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.limits import PENDING_TIMEOUT

UNBLOCK_TIMEOUT = 30.0


def validate_stack_name(name: str) -> str:
    """Return `name` if it is a valid stack name. Raises CommandError otherwise."""
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9_-]*", name):
        raise CommandError(f"invalid stack name {name!r}: use letters, digits, - and _")
    return name


def check_may_change(client: Client, names: Iterable[str]) -> None:
    """Raise CommandError if the token's user cannot change one of the stacks.

    The daemon hides other stacks, so removing one would seem to succeed, and it refuses a deployment only
    after the build.
    """
    if not is_tcp(client.host):
        return
    allowed = client.get("/swarmpy/v1/permissions")
    user = allowed["user"]
    stacks = allowed["stacks"]
    if "deploy" not in allowed["actions"]:
        raise CommandError(
            f"user {user} is a {allowed['role']}, and changing a stack needs the role deployer"
        )
    if other := next((name for name in names if stacks is not None and name not in stacks), None):
        raise CommandError(
            f"stack {other} is not a stack of user {user} ({', '.join(stacks)}): an admin adds it with "
            f"'swarmpy user update --stack-add {other} {user}'"
        )


def list_stack_objects(
    client: Client, name: str, path: str, extra_filters: Iterable[tuple[str, str]] = (), **query: str
) -> Any:
    """List the stack's objects at the API endpoint `path`."""
    return client.get(
        path,
        **query,
        **filter_query([*extra_filters, ("label", f"{NAMESPACE_LABEL}={validate_stack_name(name)}")]),
    )


def ls(parsed: ParsedArgs) -> int:
    """List stacks with the number of their services and, if any follows a repository, their commits."""
    client = Client(parsed.host)
    objects = client.get("/services", **filter_query([("label", NAMESPACE_LABEL)]))
    counts = Counter(item["Spec"]["Labels"][NAMESPACE_LABEL] for item in objects)
    follows = followed.by_stack(client)
    rows = [
        {"Name": escape_control(name), "Services": str(counts[name])}
        | (followed.cells(follows.get(name)) if follows else {})
        for name in sorted({*counts, *follows}, key=natural_sort_key)
    ]
    headers = {"Name": "NAME", "Services": "SERVICES"} | (followed.HEADERS if follows else {})
    print_list(rows, headers, tuple(headers), format_=parsed.get_str("format"), quiet=False)
    return 0


def ps(parsed: ParsedArgs) -> int:
    """List a stack's tasks."""
    client = Client(parsed.host)
    name = parsed.args[0]
    if not (tasks := list_stack_objects(client, name, "/tasks", parsed.get_list("filter"))):
        raise CommandError(f"nothing found in stack: {name}")
    print_tasks(client, tasks, parsed)
    return 0


def services(parsed: ParsedArgs) -> int:
    """List a stack's services."""
    name = parsed.args[0]
    objects = list_stack_objects(
        Client(parsed.host), name, "/services", parsed.get_list("filter"), status="true"
    )
    if objects:
        print_services(objects, parsed)
    else:
        warn(f"Nothing found in stack: {name}")
    return 0


def read_settings(client: Client, name: str) -> dict[str, Any]:
    """Return a stack's settings, or empty ones if the request fails.

    The command's own request then fails too, and reports why.
    """
    try:
        return dict(client.get(f"/swarmpy/v1/stacks/{name}/settings"))
    except CommandError:
        return {"settings": [], "routed": {}}


def settings(parsed: ParsedArgs) -> int:
    """List a stack's settings."""
    client = Client(parsed.host)
    name = validate_stack_name(parsed.args[0])
    headers = {"Service": "SERVICE", "Setting": "SETTING", "Origin": "SET BY", "Command": "TO END IT"}
    rows = [
        {
            "Service": escape_control(item["service"]),
            "Setting": escape_control(item["summary"]),
            "Origin": _origin(item),
            "Command": escape_control(item["command"]),
        }
        for item in client.get(f"/swarmpy/v1/stacks/{name}/settings")["settings"]
    ]
    if not rows and not list_stack_objects(client, name, "/services"):
        warn(f"Nothing found in stack: {name}")
    print_list(rows, headers, tuple(headers), format_=parsed.get_str("format"), quiet=False)
    return 0


def _origin(setting: dict[str, Any]) -> str:
    if setting["from_file"]:
        return "an earlier file"
    return {"default": "an upgrade", "reading": "its first deployment"}.get(setting["kind"], "a command")


def remove(parsed: ParsedArgs) -> int:
    """Remove stacks, continuing after failures, and wait until their tasks have stopped."""
    client = Client(parsed.host)
    names = list(map(validate_stack_name, parsed.args))
    check_may_change(client, names)
    failures: list[str] = []
    settings = {}
    for name in names:
        is_cancelled = _cancel_release(client, name, wait=not parsed.get_bool("detach"))
        objects = {
            kind: list_stack_objects(client, name, f"/{kind}s") for kind in ("service", "secret", "config")
        }
        objects["network"] = list_stack_objects(client, name, "/networks", [("scope", "swarm")])
        settings[name] = read_settings(client, name)
        if not followed.forget(client, name) and not (is_cancelled or any(objects.values())):
            warn(f"Nothing found in stack: {name}")
        for kind, items in objects.items():
            for object_name, key in sorted(
                (item.get("Spec", item)["Name"], item.get("ID") or item["Id"]) for item in items
            ):
                echo(f"Removing {kind} {object_name}")
                try:
                    client.call("DELETE", f"/{kind}s/{key}")
                except ApiError as error:
                    if error.status != 404:
                        failures.append(f"cannot remove {kind} {object_name}: {error.message}")
        _report_deleted_settings(client, name, settings[name]["settings"])
    for name in sorted(followed.by_stack(client).keys() & names):
        warn(f"Warning: the next commit deploys {name} again, unless you run 'swarmpy stack unfollow {name}'")
    if not parsed.get_bool("detach") and not failures:
        for name in names:
            outlast_outage(partial(_wait_until_stopped, client, name), warn)
            wait_for_nodes(client)
            if settings[name].get("has_taken_over"):
                _wait_until_compose_can_start(client, name)
    if failures:
        raise CommandError("\n".join(failures))
    return 0


def _wait_until_compose_can_start(client: Client, name: str) -> None:
    """Wait until the containers that a removed stack has taken over are no longer blocked."""
    deadline = time.monotonic() + UNBLOCK_TIMEOUT
    read = partial(client.get, f"/swarmpy/v1/stacks/{name}/take-over")
    while True:
        found = outlast_outage(read, warn)
        if found["phase"] not in ("trial", "done", "failed"):
            return
        if time.monotonic() > deadline:
            node = escape_control(found["node"])
            warn(f"Warning: Compose cannot start {name} until node {node} has removed the stack's networks")
            return
        time.sleep(POLL_INTERVAL)


def _cancel_release(client: Client, name: str, *, wait: bool) -> bool:
    """Cancel a release that has not created the stack's services yet, such as a clone that is copying data.

    Return whether there was such a release. Any other release is cancelled when one of its services is
    removed.
    """
    if list_stack_objects(client, name, "/services"):
        return False
    try:
        number = client.call("POST", f"/swarmpy/v1/stacks/{name}/cancel")["release"]
    except ApiError as error:
        if error.status in (403, 404):  # a preview's deployer, or an older daemon
            return False
        raise
    if number is None:
        return False
    echo(f"Cancelling release {number} of {name}")
    if wait and _is_running(client, name, number):
        echo("Waiting until its volumes are removed")
        while _is_running(client, name, number):
            time.sleep(POLL_INTERVAL)
    return True


def _is_running(client: Client, name: str, number: int) -> bool:
    releases = outlast_outage(partial(client.get, f"/swarmpy/v1/stacks/{name}/releases"), warn)["releases"]
    return any(item["number"] == number and item["state"] == "running" for item in releases)


def _report_deleted_settings(client: Client, name: str, earlier: list[dict[str, Any]]) -> None:
    """Print the `earlier` settings that the removal has deleted.

    A followed stack keeps its route settings.
    """
    if not earlier:
        return
    left = {item["summary"] for item in read_settings(client, name)["settings"]}
    for item in earlier:
        if item["summary"] not in left:
            echo(escape_control(f"Removing setting: {item['summary']}"))


def _wait_until_stopped(client: Client, name: str) -> None:
    """Wait for the stack's tasks to stop, ignoring tasks on nodes that are down.

    Raises CommandError if, for PENDING_TIMEOUT, all remaining tasks are on nodes that report a problem, and
    none of them stops.
    """
    last_reported = 0
    shown = ""
    advanced_at = time.monotonic()
    while True:
        tasks = list_stack_objects(client, name, "/tasks", [("desired-state", "remove")])
        tasks = [task for task in tasks if STATE_ORDER.get(task["Status"]["State"], RUNNING + 1) <= RUNNING]
        nodes = client.get("/nodes") if tasks else []
        down = {item["ID"] for item in nodes if item["Status"]["State"] == "down"}
        stopping = sum(task.get("NodeID") not in down for task in tasks)
        if not stopping:
            if tasks:
                warn(
                    f"Warning: {len(tasks)} tasks of {name} are on nodes that are down and will stop "
                    "when those nodes return"
                )
            return
        if stopping != last_reported:
            echo(f"Waiting for {stopping} {'task' if stopping == 1 else 'tasks'} of {name} to stop")
        problems = _node_problems(nodes, {task.get("NodeID") for task in tasks} - down)
        if problems not in ("", shown):
            echo(f"Waiting, because {problems}")
            shown = problems
        if stopping != last_reported or not problems:
            advanced_at = time.monotonic()
        elif time.monotonic() - advanced_at >= PENDING_TIMEOUT:
            raise CommandError(
                f"stack {name} is removed, but not all its tasks have stopped, because {problems}. They "
                "stop once the node is repaired"
            )
        last_reported = stopping
        time.sleep(POLL_INTERVAL)


def _node_problems(nodes: list[Any], awaited: set[str]) -> str:
    """Return what the nodes with the IDs `awaited` report, or "" if one of them is healthy."""
    problems = []
    for node in nodes:
        if node["ID"] not in awaited:
            continue
        if not (message := node["Status"].get("Message")):
            return ""
        problems.append(f"node {node['Description']['Hostname']} reports a problem ({message})")
    return escape_control("; ".join(problems))
