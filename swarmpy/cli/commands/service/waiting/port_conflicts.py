"""Conflicts with the hosts' ports: refused if they are known, and warned of if they appear during a wait.

Nodes report their ports every few seconds, so the daemon's reply to a change misses a program that has only
just begun to listen.
"""

from collections.abc import Collection, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client


def publishes_ports(spec: dict[str, Any]) -> bool:
    """Return whether the service spec publishes a port."""
    return bool((spec.get("EndpointSpec") or {}).get("Ports"))


def port_query(spec: dict[str, Any]) -> dict[str, str]:
    """Return the parameters that have the spec refused if a new port is one of a node's program."""
    return {"refuse_used_ports": "1"} if publishes_ports(spec) else {}


def read_conflicts(client: Client, ids: Collection[str]) -> list[str]:
    """Return the services' port conflicts. They are only advice, so a failure to read them is ignored."""
    if not ids:
        return []
    try:
        response = client.call("POST", "/swarmpy/v1/progress", {"Services": list(ids), "Conflicts": True})
    except CommandError:
        return []
    return [text for status in response["services"] for text in status.get("conflicts") or ()]


@contextmanager
def warn_of_late_conflicts(client: Client, ids: Collection[str], known: Iterable[str]) -> Iterator[None]:
    """After the block, warn of the conflicts that are not `known`. They may be why it raised CommandError."""

    def report() -> None:
        skipped = set(known)
        for text in read_conflicts(client, ids):
            if text not in skipped:
                warn(f"Warning: {escape_control(text)}")

    try:
        yield
    except CommandError:
        report()
        raise
    report()
