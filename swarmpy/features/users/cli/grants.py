"""Handlers for `swarmpy grant`."""

from urllib.parse import quote

from swarmpy.cli.format.output import echo_lines, print_list, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client

_HEADERS = {"Stack": "STACK", "Grant": "GRANT"}


def _update(parsed: ParsedArgs, field: str) -> int:
    stack, *grants = parsed.args
    path = f"/swarmpy/v1/stacks/{quote(stack, safe='')}/grants"
    reply = Client(parsed.host).call("POST", path, body={field: grants})
    echo_lines(grants)
    for warning in reply["warnings"]:
        warn(f"Warning: {warning}")
    return 0


def add(parsed: ParsedArgs) -> int:
    """Add all of the grants, or none."""
    return _update(parsed, "Add")


def remove(parsed: ParsedArgs) -> int:
    """Remove all of the grants, or none."""
    return _update(parsed, "Remove")


def ls(parsed: ParsedArgs) -> int:
    """List grants."""
    rows = [
        {"Stack": stack, "Grant": grant}
        for stack, grants in Client(parsed.host).get("/swarmpy/v1/grants")["grants"].items()
        if not parsed.args or stack in parsed.args
        for grant in grants
    ]
    print_list(rows, _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=False)
    return 0
