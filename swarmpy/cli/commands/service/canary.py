"""`swarmpy service promote | abort | pause | resume`."""

import time
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.waiting.outcome import read_status
from swarmpy.cli.commands.service.waiting.rollout import wait_for_services
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.format.progress import POLL_INTERVAL
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client, path_segment
from swarmpy.client.outage import outlast_outage


def control_service(parsed: ParsedArgs) -> int:
    """Apply the action that the command is named after to a service, and wait for its effect."""
    client = Client(parsed.host)
    action = parsed.path.rpartition(" ")[2]
    ids = request(client, f"services/{path_segment(parsed.args[0])}", action)
    if action != "pause" and not parsed.get_bool("detach"):
        wait(client, action, ids, parsed)
    return 0


def request(client: Client, subject: str, action: str) -> list[str]:
    """Print the names of the services that the action applied to, and return their IDs."""
    services: list[dict[str, Any]] = client.call("POST", f"/swarmpy/v1/{subject}/{action}")["services"]
    for service in services:
        echo(service["name"])
    return [service["id"] for service in services]


def wait(client: Client, action: str, ids: list[str], parsed: ParsedArgs) -> None:
    """Wait until the services have converged, or the tasks of their aborted canaries have stopped."""
    if action != "abort":
        wait_for_services(client, ids, quiet=parsed.get_bool("quiet"))
        return

    def is_stopping() -> bool:
        return any((read_status(client, key).get("canary") or {}).get("stopping") for key in ids)

    while outlast_outage(is_stopping, warn):
        time.sleep(POLL_INTERVAL)
    wait_for_nodes(client, ids)
