"""`swarmpy service rebalance`: even out the tasks of services across nodes, and follow the moves."""

import time
from collections.abc import Iterator
from http import HTTPStatus
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.format.output import echo, echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.outage import outlast_outage

POLL_INTERVAL = 0.3
Json = dict[str, Any]


def rebalance(parsed: ParsedArgs) -> int:
    """Print the plan and, unless only that was asked for, wait for its moves."""
    if parsed.get_bool("all") == bool(parsed.args):
        raise CommandError("specify either the services to rebalance or --all")
    client = Client(parsed.host)
    request = {"Services": list(parsed.args), "All": parsed.get_bool("all"), "Plan": parsed.get_bool("plan")}
    services = client.call("POST", "/swarmpy/v1/rebalance", request)["services"]
    echo_lines(_plan_lines(services))
    if parsed.get_bool("plan") or parsed.get_bool("detach"):
        return 0
    try:
        code = _follow(client, {item["id"]: item["name"] for item in services if item["running"]})
        wait_for_nodes(client)
    except KeyboardInterrupt:
        echo("Operation continuing in background.\nUse `swarmpy explain SERVICE` to check progress.")
        return 0
    return code


def _plan_lines(services: list[Json]) -> Iterator[str]:
    for service in services:
        name = service["name"]
        if service["skipped"]:
            yield f"{name}: skipped: {service['skipped']}"
        for task in service["staying"]:
            yield f"{name}.{task['slot']}: skipped: {task['reason']}"
        for move in service["moves"]:
            yield f"{name}.{move['slot']}: move from {move['from']['hostname']} to {move['to']['hostname']}"
    count = sum(len(service["moves"]) for service in services)
    if count:
        yield f"{count} {'task' if count == 1 else 'tasks'} to move"
    else:
        yield "Nothing to move"


def _follow(client: Client, names: dict[str, str]) -> int:
    """Print each step of each move until all rebalances have ended. Returns the exit code."""
    shown: set[str] = set()
    code = 0
    while names:
        for key, name in list(names.items()):
            status = _read_status(client, key)
            for move in status["moves"]:
                verb = {"starting": "starting on", "moved": "moved to"}.get(move["state"])
                if verb and (line := f"{name}.{move['slot']}: {verb} {move['to']['hostname']}") not in shown:
                    shown.add(line)
                    echo_lines([line])
            if status["state"] == "running":
                continue
            del names[key]
            if status["state"] == "completed":
                echo_lines([f"{name}: rebalanced"])
            else:
                warn(f"{name}: rebalance {status['state']}: {status['message']}")
                code = 1
        if names:
            time.sleep(POLL_INTERVAL)
    return code


def _read_status(client: Client, service_id: str) -> Json:
    path = f"/swarmpy/v1/services/{service_id}/rebalance"
    try:
        status: Json = outlast_outage(lambda: client.get(path), warn)
    except ApiError as error:
        if error.status != HTTPStatus.NOT_FOUND:
            raise
        return {"state": "cancelled", "message": "the service was removed", "moves": []}
    return status
