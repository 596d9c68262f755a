"""`swarmpy service confirm-password`, which joins the group `swarmpy service`."""

from swarmpy.cli.parser.definitions import Command, ParsedArgs
lazy from swarmpy.cli.format.output import echo, warn
lazy from swarmpy.client.api import Client, path_segment

COMMANDS = (
    Command(
        "confirm-password",
        "Confirm that a database itself has been given its changed password",
        f"{__name__}:confirm",
        args="SERVICE",
        count=(1, 1),
        completes="service",
        examples={"End the risk after ALTER USER": "swarmpy service confirm-password shop_db"},
    ),
)


def confirm(parsed: ParsedArgs) -> int:
    """End the risk that `status` lists for the service."""
    [service] = parsed.args
    reply = Client(parsed.host).call("POST", f"/swarmpy/v1/services/{path_segment(service)}/confirm-password")
    for warning in reply["warnings"]:
        warn(f"Warning: {warning}")
    echo(service)
    return 0
