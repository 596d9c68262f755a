"""`--since`, `--until` and `--grep`, with which every `logs` command also searches the history."""

import re

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.cli.parser.times import parse_range

OUTPUT_PATH = "/swarmpy/v1/history/logs"
REQUESTS_PATH = "/swarmpy/v1/history/requests"
_CONTROL = re.compile(r"(?!\x1b\[[0-9;]*m|\r\n)[\x00-\x08\x0b-\x1f\x7f-\x9f]")


def search_query(parsed: ParsedArgs) -> dict[str, str]:
    """Return the query parameters for those of the flags that were given. Raises CommandError."""
    since, until = parse_range(parsed.get_str("since"), parsed.get_str("until"))
    query = {}
    if since is not None:
        query["since"] = str(since)
    if until is not None:
        query["until"] = f"{until}.999999999"  # the whole of that second
    if parsed.has("grep"):
        query["grep"] = parsed.get_str("grep").encode(errors="surrogateescape").decode(errors="replace")
    return query


def for_terminal(line: bytes) -> bytes:
    """Escape the control characters by which a logged text could rewrite the screen. Colours stay."""
    return _CONTROL.sub(lambda match: escape_control(match[0]), line.decode(errors="replace")).encode()
