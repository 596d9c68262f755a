"""`swarmpy system purge-logs`."""

import json

from swarmpy.cli.format.output import echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client


def purge(parsed: ParsedArgs) -> int:
    """Delete kept logs. The exit code is 1 while a node still has them."""
    name = "".join(parsed.args)
    if bool(name) == parsed.get_bool("all"):
        raise CommandError("name one stack or service, or use --all")
    query = {"name": name} if name else {"all": "true"}
    reply = b"".join(Client(parsed.host).stream("/swarmpy/v1/history/logs", query, method="DELETE"))
    pending = json.loads(reply)["pending"]
    for node in pending:
        warn(f"Warning: {node['error']}: it deletes its part as soon as it can")
    where = "the other nodes" if pending else "all nodes"
    echo_lines(
        [
            f"Purged the kept logs of {name or 'all services'} from {where}.",
            "The Engines' own logs remain until their tasks are removed.",
        ]
    )
    return int(bool(pending))
