"""`swarmpy service confirm-password`."""

from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client, path_segment


def confirm(parsed: ParsedArgs) -> int:
    """End the risk that `status` lists for the service."""
    [service] = parsed.args
    reply = Client(parsed.host).call("POST", f"/swarmpy/v1/services/{path_segment(service)}/confirm-password")
    for warning in reply["warnings"]:
        warn(f"Warning: {warning}")
    echo(service)
    return 0
