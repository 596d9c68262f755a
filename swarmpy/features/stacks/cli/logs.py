"""`swarmpy stack logs`: the logs of a stack's services, which the daemon merges by time."""

from __future__ import annotations

from swarmpy.cli.commands.service.logs import build_query, print_frames, slot_width
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.features.stacks.cli.handlers import list_stack_objects


def logs(parsed: ParsedArgs) -> int:
    """Print the logs of all services, or of those named by their key in the file or by their full name."""
    client, query, (stack, *keys) = Client(parsed.host), build_query(parsed), parsed.args
    services = {item["Spec"]["Name"]: item for item in list_stack_objects(client, stack, "/services")}
    if not services:
        raise CommandError(f"nothing found in stack: {stack}")
    names = [f"{stack}_{key}" if f"{stack}_{key}" in services else key for key in keys]
    if unknown := [name for name in names if name not in services]:
        raise CommandError(f"stack {stack} has no service {unknown[0]}: see 'swarmpy stack services {stack}'")
    chunks = client.stream(f"/swarmpy/v1/stacks/{stack}/logs", query | {"services": ",".join(names)})
    try:
        print_frames(client, parsed, chunks, max(slot_width("services", item) for item in services.values()))
    except ApiError as error:
        if error.status == 404 and stack not in error.message.split():
            raise CommandError("the daemon is too old for 'stack logs': upgrade it to 0.3.0") from None
        raise
    return 0
