"""The `--api-*` flags of `init` and `swarm update`."""

from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client

FLAG_NAMES = frozenset({"api-port", "api-rotate-root"})


def apply(client: Client, parsed: ParsedArgs) -> None:
    """Send the flags that were given. Raises CommandError, also if the manager then cannot listen."""
    port = parsed.values.get("api-port")
    rotate = parsed.get_bool("api-rotate-root")
    if port is None and not rotate:
        return
    reply = client.call("POST", "/swarmpy/v1/listener", {"Port": port, "RotateRoot": rotate})
    if rotate:
        warn("All tokens and docker contexts are invalid now: issue new ones with 'swarmpy user rotate'.")
    if reply["Error"]:
        raise CommandError(
            f"the API port is set, but this manager cannot listen on port {reply['Port']}: {reply['Error']}. "
            "It keeps trying: free the port, or choose another with 'swarmpy swarm update --api-port'"
        )
