"""The handler for `swarmpy route ls`."""

from typing import Any

from swarmpy.cli.format.output import print_list, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client

_HEADERS = {
    "URL": "URL",
    "Service": "SERVICE",
    "Tasks": "TASKS",
    "Certificate": "CERTIFICATE",
    "Expires": "EXPIRES",
}


def _row(route: dict[str, Any]) -> dict[str, str]:
    return {
        "URL": route["url"],
        "Service": route["service"]["name"],
        "Tasks": f"{route['tasks']['serving']}/{route['tasks']['desired']}",
        "Certificate": route["certificate"]["state"],
        "Expires": (route["certificate"]["not_after"] or "").partition("T")[0],
    }


def ls(parsed: ParsedArgs) -> int:
    """List routes."""
    routes = Client(parsed.host).get("/swarmpy/v1/routes")["routes"]
    print_list(
        list(map(_row, routes)), _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=False
    )
    warn_of_certificates(routes)
    return 0


def warn_of_certificates(routes: list[dict[str, Any]]) -> None:
    """Warn once of each host whose certificate has a problem."""
    for host, certificate in {route["host"]: route["certificate"] for route in routes}.items():
        if certificate["error"]:
            at = certificate["next_attempt"]
            retry = f"; next attempt at {at[:19]}Z" if at else ""
            warn(f"Warning: certificate for {host}: {certificate['error']}{retry}")
