"""The end of a deployment: the URLs of its routes, once their first certificates have been issued."""

import time
from collections.abc import Collection
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.format.human import parse_timestamp
from swarmpy.cli.format.output import align_columns, echo, echo_lines, warn
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.features.routes.cli.handlers import warn_of_certificates
from swarmpy.model.text import first_few

CERTIFICATE_TIMEOUT = 60.0
MAX_RETRY_WAIT = 5.0
"""Seconds to wait for the next attempt. The first often fails because the proxies are only starting."""
POLL_INTERVAL = 0.5
MAX_NAMED_HOSTS = 10
_NOTES = {"pending": "no certificate yet", "failed": "no certificate", "expired": "certificate expired"}


def print_urls(client: Client, services: Collection[str], *, wait: bool) -> None:
    """Print the routes of the services with these names, with a note on each that lacks a task, a certificate
    or some nodes.

    With `wait`, first wait for the certificates that are being issued, and until every node's proxy has them.
    """

    def read() -> list[dict[str, Any]]:
        routes = outlast_outage(lambda: client.get("/swarmpy/v1/routes"), warn)["routes"]
        return [one for one in routes if one["service"]["name"] in services]

    routes = read()
    deadline = time.monotonic() + CERTIFICATE_TIMEOUT
    if wait and (hosts := _awaited_hosts(routes)):
        echo(f"Waiting for the certificate of {first_few(sorted(hosts), MAX_NAMED_HOSTS)}")
        while hosts and time.monotonic() < deadline:
            time.sleep(POLL_INTERVAL)
            routes = read()
            # The set only shrinks, because among many hosts that fail, one is always about to be retried.
            hosts &= _awaited_hosts(routes)
        if hosts:
            warn(f"No certificate after {CERTIFICATE_TIMEOUT:g} s: the cluster keeps trying")
    warn_of_certificates(routes)
    ids = {one["service"]["id"] for one in routes}
    lacking = wait_for_nodes(client, ids, report=lambda _: None) if wait and ids else []  # warned of already
    rows = [[one["service"]["name"], one["url"], _note(one, lacking)] for one in routes]
    echo_lines(line.rstrip() for line in align_columns(rows))


def _note(route: dict[str, Any], lacking_nodes: list[str]) -> str:
    notes = (
        "no task serves it" if route.get("unserved") else "",
        _NOTES.get(route["certificate"]["state"], ""),
        f"not on {', '.join(lacking_nodes)}" if lacking_nodes else "",
    )
    return f"({'; '.join(filter(None, notes))})" if any(notes) else ""


def _awaited_hosts(routes: list[dict[str, Any]]) -> set[str]:
    def is_under_way(certificate: dict[str, Any]) -> bool:
        if certificate["state"] == "failed" and certificate["next_attempt"]:
            return parse_timestamp(certificate["next_attempt"]) - time.time() < MAX_RETRY_WAIT
        return bool(certificate["state"] == "pending")

    return {one["host"] for one in routes if is_under_way(one["certificate"])}
