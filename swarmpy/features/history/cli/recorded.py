"""What `stats --since` and `explain --since` share: the request, and local times."""

import time
from typing import Any
from urllib.parse import urlencode

from swarmpy.cli.format.human import escape_control, parse_timestamp
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.times import parse_range
from swarmpy.client.api import Client


def asks_for_past(parsed: ParsedArgs, *dependent: str) -> bool:
    """Return whether --since is given. Raises CommandError if one of the `dependent` flags lacks it."""
    if parsed.get_str("since"):
        return True
    for flag in dependent:
        if parsed.has(flag):
            raise CommandError(f"--{flag} needs --since, such as --since 12h")
    return False


def read(parsed: ParsedArgs, resource: str, **more: int) -> dict[str, Any]:
    """Ask for the command's range and arguments, print the reply's notices, and return the reply."""
    since, until = parse_range(parsed.get_str("since"), parsed.get_str("until"))
    query: dict[str, object] = {"since": max(since or 0, 0), "ref": parsed.args, **more}
    if until is not None:
        query["until"] = max(until, 0)
    client = Client(parsed.host)
    path = f"/swarmpy/v1/history/{resource}"
    reply: dict[str, Any] = client.get(f"{path}?{urlencode(query, doseq=True)}")
    for notice in reply["notices"]:
        warn(escape_control(f"Warning: {notice}"))
    return reply


def local(timestamp: str, pattern: str) -> str:
    """Format an RFC 3339 time in this machine's time zone, in which --since is read too."""
    return time.strftime(pattern, time.localtime(parse_timestamp(timestamp)))
