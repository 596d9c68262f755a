"""The last step of every wait: until the change has taken effect on all nodes that are not down."""

import time
from collections.abc import Callable, Iterable
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client
from swarmpy.client.outage import outlast_outage

TIMEOUT = 20.0
"""Seconds to wait. By then, a node that has failed is down."""
FIRST_INTERVAL, MAX_INTERVAL = 0.01, 0.25


def wait_for_nodes(
    client: Client, ids: Iterable[str] = (), report: Callable[[str], None] = warn
) -> list[str]:
    """Wait until all nodes have applied the present state, and the services' releases have ended.

    Warns of the nodes that may not serve the services as requested, and returns their names. Raises
    CommandError if no proxy works.
    """
    request = {"Services": list(ids), "Propagation": 0}
    deadline = time.monotonic() + TIMEOUT
    interval = FIRST_INTERVAL
    while status := outlast_outage(lambda: _read(client, request), report):
        if not (status["behind"] or status["ending_releases"]) or time.monotonic() > deadline:
            return _report(status, report)
        request["Propagation"] = status["version"]
        time.sleep(interval)
        interval = min(2 * interval, MAX_INTERVAL)
    return []


def _read(client: Client, request: dict[str, Any]) -> Any:
    """Return None if the server is Docker, which does not report this."""
    try:
        return client.call("POST", "/swarmpy/v1/progress", request).get("propagation")
    except ApiError as error:
        if error.status != 404:
            raise
        return None


def _report(status: dict[str, Any], report: Callable[[str], None]) -> list[str]:
    failing: dict[str, str] = status["failing_proxies"]
    lines = [escape_control(f"node {name} does not serve the routes: {why}") for name, why in failing.items()]
    if failing and len(failing) == status["nodes"]:
        raise CommandError("\n".join(["Nothing serves the routes: run 'swarmpy doctor --cluster'", *lines]))
    lines += (
        f"node {escape_control(name)} has not applied the change after {TIMEOUT:g} s, and may send "
        "requests to the previous tasks: see 'swarmpy net doctor'"
        for name in status["behind"]
    )
    for line in lines:
        report(f"Warning: {line}")
    return [*status["behind"], *failing]
