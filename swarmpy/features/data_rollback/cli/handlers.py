"""The handler for `swarmpy service restore`."""

from swarmpy.cli.commands.service.waiting.rollout import wait_for_services
from swarmpy.cli.commands.volumes.transfer import follow
from swarmpy.cli.format.output import echo
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client, path_segment


def restore(parsed: ParsedArgs) -> int:
    """Return a service to before its last new image, and wait until it serves."""
    client = Client(parsed.host)
    name = parsed.args[0]
    quiet = parsed.get_bool("quiet")
    key = client.get(f"/services/{path_segment(name)}")["ID"]
    goes_on = f"The restore continues: see `swarmpy explain {name}`."
    query = {"no-snapshot": "1"} if parsed.get_bool("no-snapshot") else {}
    follow(client, f"/swarmpy/v1/services/{key}/restore", query, quiet=quiet, goes_on=goes_on)
    wait_for_services(client, [key], quiet=quiet)
    echo(name)
    return 0
