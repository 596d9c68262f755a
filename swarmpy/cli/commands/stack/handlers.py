"""`swarmpy stack ls | ps | services | rm`. As in Swarm, a stack is the objects that carry its label."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterable
from typing import Any

from swarmpy.cli.client import ApiError, Client, filters
from swarmpy.cli.commands.service.handlers import print_services
from swarmpy.cli.commands.service.progress import INTERVAL, RUNNING, STEPS
from swarmpy.cli.format.human import natural, printable
from swarmpy.cli.format.output import listing, out, warn
from swarmpy.cli.format.tasks import print_tasks
from swarmpy.cli.parser.definitions import CommandError, Parsed

LABEL = "com.docker.stack.namespace"


def checked_name(name: str) -> str:
    """The name of a stack. Raises CommandError."""
    if not re.fullmatch(r"[a-zA-Z0-9][a-zA-Z0-9_-]*", name):
        raise CommandError(f"invalid stack name {name!r}: use letters, digits, - and _")
    return name


def members(client: Client, name: str, path: str, more: Iterable[tuple[str, str]] = (), **query: str) -> Any:
    """The stack's objects in the list at `path`."""
    return client.get(path, **query, **filters([*more, ("label", f"{LABEL}={checked_name(name)}")]))


def ls(parsed: Parsed) -> int:
    """List stacks with the number of their services."""
    found = Client(parsed.host).get("/services", **filters([("label", LABEL)]))
    counts = Counter(one["Spec"]["Labels"][LABEL] for one in found)
    rows = [{"Name": printable(name), "Services": str(counts[name])} for name in sorted(counts, key=natural)]
    headers = {"Name": "NAME", "Services": "SERVICES"}
    listing(rows, headers, tuple(headers), format_=parsed.text("format"), quiet=False)
    return 0


def ps(parsed: Parsed) -> int:
    """List a stack's tasks."""
    client, name = Client(parsed.host), parsed.args[0]
    if not (tasks := members(client, name, "/tasks", parsed.list("filter"))):
        raise CommandError(f"nothing found in stack: {name}")
    print_tasks(client, tasks, parsed)
    return 0


def services(parsed: Parsed) -> int:
    """List a stack's services."""
    name = parsed.args[0]
    if found := members(Client(parsed.host), name, "/services", parsed.list("filter"), status="true"):
        print_services(found, parsed)
    else:
        warn(f"Nothing found in stack: {name}")
    return 0


def remove(parsed: Parsed) -> int:
    """Remove stacks, going on past failures, and wait until their tasks have stopped."""
    client, names = Client(parsed.host), list(map(checked_name, parsed.args))
    failures: list[str] = []
    for name in names:
        found = {kind: members(client, name, f"/{kind}s") for kind in ("service", "secret", "config")}
        found["network"] = members(client, name, "/networks", [("scope", "swarm")])
        if not any(found.values()):
            warn(f"Nothing found in stack: {name}")
        for kind, items in found.items():
            for shown, key in sorted(
                (one.get("Spec", one)["Name"], one.get("ID") or one["Id"]) for one in items
            ):
                out(f"Removing {kind} {shown}")
                try:
                    client.call("DELETE", f"/{kind}s/{key}")
                except ApiError as error:
                    if error.status != 404:
                        failures.append(f"cannot remove {kind} {shown}: {error.message}")
    for name in names if not parsed.on("detach") and not failures else ():
        _wait_until_stopped(client, name)
    if failures:
        raise CommandError("\n".join(failures))
    return 0


def _wait_until_stopped(client: Client, name: str) -> None:
    """Tasks on nodes that are down are not waited for."""
    shown = 0
    while True:
        tasks = members(client, name, "/tasks", [("desired-state", "remove")])
        tasks = [one for one in tasks if STEPS.get(one["Status"]["State"], RUNNING + 1) <= RUNNING]
        down = (
            {one["ID"] for one in client.get("/nodes") if one["Status"]["State"] == "down"} if tasks else ()
        )
        stopping = sum(one.get("NodeID") not in down for one in tasks)
        if not stopping:
            if tasks:
                warn(f"Warning: {len(tasks)} tasks of {name} stop only when their nodes are back")
            return
        if stopping != shown:
            out(f"Waiting for {stopping} {'task' if stopping == 1 else 'tasks'} of {name} to stop")
        shown = stopping
        time.sleep(INTERVAL)
