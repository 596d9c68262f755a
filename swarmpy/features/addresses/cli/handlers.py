"""The handlers for `swarmpy address`."""

import time
from typing import Any
from urllib.parse import quote

from swarmpy.cli.format.output import echo, print_list, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage

PATH = "/swarmpy/v1/addresses"
WAIT_SECONDS = 60.0
POLL_SECONDS = 0.3
_HEADERS = {
    "ID": "ID",
    "Address": "ADDRESS",
    "Type": "TYPE",
    "Status": "STATUS",
    "Nodes": "NODES",
    "Constraints": "CONSTRAINTS",
    "Error": "ERROR",
}


def add(parsed: ParsedArgs) -> int:
    """Add an address, and wait until it leads to a node."""
    client = Client(parsed.host)
    body = {
        "address": parsed.args[0],
        "dns": parsed.get_bool("dns"),
        "ttl": parsed.values.get("ttl"),
        "constraints": parsed.get_list("constraint"),
    }
    _follow(client, client.call("POST", PATH, body=body), detach=parsed.get_bool("detach"))
    return 0


def resume(parsed: ParsedArgs) -> int:
    """Resume addresses, and wait until each leads to a node."""
    client = Client(parsed.host)
    for reference in parsed.args:
        _follow(client, client.call("POST", f"{_path(reference)}/resume"), detach=parsed.get_bool("detach"))
    return 0


def ls(parsed: ParsedArgs) -> int:
    """List the addresses."""
    rows = [_row(address) for address in Client(parsed.host).get(PATH)["addresses"]]
    columns = tuple(_HEADERS)[1:]
    print_list(rows, _HEADERS, columns, format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet"))
    return 0


def rm(parsed: ParsedArgs) -> int:
    """Remove addresses."""
    client = Client(parsed.host)
    return remove_each(parsed.args, lambda name: _print_warnings(client.call("DELETE", _path(name))))


def _path(reference: str) -> str:
    return f"{PATH}/{quote(reference, safe='')}"


def _print_warnings(reply: dict[str, Any]) -> None:
    for warning in reply["warnings"]:
        warn(f"Warning: {warning}")


def _follow(client: Client, reply: dict[str, Any], *, detach: bool) -> None:
    """Report on an address that the cluster has begun to claim. Raises CommandError if it does not work."""
    _print_warnings(reply)

    def read() -> Any:
        return outlast_outage(lambda: client.get(_path(reply["id"])), warn)

    address = read()
    name = address["address"]
    if detach:
        echo(name)
        return
    warn(f"Waiting for {name} to lead to a node...")
    deadline = time.monotonic() + WAIT_SECONDS
    while address["status"] == "pending" and time.monotonic() < deadline:
        time.sleep(POLL_SECONDS)
        address = read()
    if address["status"] != "ok":
        reason = address["error"] or f"it is still {address['status']}"
        raise CommandError(
            f"{name} does not work yet: {reason}\nThe cluster keeps trying: see 'swarmpy address ls', or "
            f"give up with 'swarmpy address rm {name}'."
        )
    echo(f"{name} leads to {', '.join(address['nodes'])}")


def _row(address: dict[str, Any]) -> dict[str, str]:
    return {
        "ID": address["id"],
        "Address": address["address"],
        "Type": address["type"],
        "Status": address["status"],
        "Nodes": ", ".join(address["nodes"]),
        "Constraints": ", ".join(address["constraints"]),
        "Error": address["error"],
    }
