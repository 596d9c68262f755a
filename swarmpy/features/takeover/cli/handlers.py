"""The handler for `swarmpy stack hand-back`."""

from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli import takeover
from swarmpy.features.stacks.cli.handlers import validate_stack_name

REQUEST_TIMEOUT = 300.0


def hand_back(parsed: ParsedArgs) -> int:
    """Remove a stack, and wait until the old containers run."""
    name = validate_stack_name(parsed.args[0])
    client = Client(parsed.host, timeout=REQUEST_TIMEOUT)
    client.call("POST", f"/swarmpy/v1/stacks/{name}/hand-back", {"Data": parsed.get_bool("data")})
    takeover.print_return(name, takeover.follow(client, name))
    return 0
