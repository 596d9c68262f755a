"""The `--underlay` and `--wireguard-*` flags of `init` and `swarm update`, and the tunnel after `join`."""

import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from swarmpy.cli.commands.node.tunnel import check_tunnel
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.outage import outlast_outage

PATH = "/swarmpy/v1/underlay"
_FIELDS = {"underlay": "Mode", "wireguard-port": "Port", "wireguard-subnet": "Subnet", "wireguard-mtu": "MTU"}
FLAG_NAMES = frozenset({*_FIELDS, "wireguard-rotate-keys"})
POLL_INTERVAL = 0.5
SWITCH_TIMEOUT, ROTATION_TIMEOUT = 120.0, 30.0
"""Seconds to wait. The leader ends the check of a switch well before that."""
JOIN_TIMEOUT = 20.0
"""Seconds to wait for a new node's tunnel: enough to try three endpoints."""


def read_spec(parsed: ParsedArgs) -> dict[str, Any]:
    """Return the given flags as a request body."""
    return {field: parsed.values[flag] for flag, field in _FIELDS.items() if parsed.has(flag)}


def print_port(client: Client) -> None:
    """Say which port a new cluster's tunnel needs, if it has one."""
    with suppress(ApiError):  # the cluster exists by now, and its join command and unlock key must be printed
        status = client.get(PATH)
        if status["Mode"] == "wireguard":
            echo(f"WireGuard encrypts the traffic between nodes: open {status['Port']}/udp between them.\n")


def await_tunnel(client: Client) -> None:
    """Wait until a manager answers through the tunnel of a node that has just joined. Raises CommandError."""
    warn("Waiting for the WireGuard tunnel...")
    info = _poll(client, lambda one: one["Swarm"].get("SwarmpyTunnel") != "down", JOIN_TIMEOUT, "/info")
    check_tunnel(info["Swarm"])


def apply(client: Client, parsed: ParsedArgs) -> None:
    """Send the flags that were given, and wait until they have taken effect. Raises CommandError."""
    if spec := read_spec(parsed):
        status = client.call("POST", PATH, spec)
        if spec.get("Mode", status["Mode"]) != status["Mode"]:
            _await_switch(client, spec["Mode"])
    if parsed.get_bool("wireguard-rotate-keys"):
        client.call("POST", f"{PATH}/rotate-keys")
        status = _poll(client, lambda status: not _rotating(status), ROTATION_TIMEOUT)
        if pending := _rotating(status):
            raise CommandError(
                f"these nodes still have their old keys: {', '.join(pending)}. Each replaces its key when it "
                "reconnects; to cut one off now, run 'swarmpy node rm --force'"
            )


def _await_switch(client: Client, target: str) -> None:
    warn(f"Checking the path between every two nodes for the underlay {target}...")
    status = _poll(client, lambda one: not one["Change"] or bool(one["Change"]["Errors"]), SWITCH_TIMEOUT)
    if status["Mode"] != target:
        errors = (status["Change"] or {}).get("Errors")
        if not errors:
            raise CommandError("the check has not ended: run the command again to wait for it")
        raise CommandError(f"the underlay was not changed: {'; '.join(errors)}")
    warn(
        "All paths work. Traffic between nodes pauses for about a second while each node switches. No task "
        "is restarted, and running tasks keep their MTU. Large UDP packets between them and newer tasks can "
        "be lost: run 'swarmpy service update --force' for the services that send or receive such packets."
    )


def _rotating(status: dict[str, Any]) -> list[str]:
    return sorted(node["Hostname"] for node in status["Nodes"] if node["Rotating"])


def _poll(
    client: Client, is_done: Callable[[dict[str, Any]], bool], timeout: float, path: str = PATH
) -> dict[str, Any]:
    deadline = time.monotonic() + timeout
    while True:
        status: dict[str, Any] = outlast_outage(lambda: client.get(path), warn)
        if is_done(status) or time.monotonic() > deadline:
            return status
        time.sleep(POLL_INTERVAL)
