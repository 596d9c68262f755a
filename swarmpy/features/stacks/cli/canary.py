"""`swarmpy stack promote | abort`."""

from swarmpy.cli.commands.service.canary import request, wait
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli.handlers import list_stack_objects, validate_stack_name


def control_stack(parsed: ParsedArgs) -> int:
    """Promote or abort all canaries of a stack, and wait for the effect."""
    client = Client(parsed.host)
    action = parsed.path.rpartition(" ")[2]
    name = validate_stack_name(parsed.args[0])
    held = [item["ID"] for item in list_stack_objects(client, name, "/services") if item.get("HeldSince")]
    ids = request(client, f"stacks/{name}", action)
    if not parsed.get_bool("detach"):
        wait(client, action, ids + (held if action == "promote" else []), parsed)
    return 0
