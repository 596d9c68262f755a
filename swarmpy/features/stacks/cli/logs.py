"""`swarmpy stack logs`: the logs of a stack's services, which the daemon merges by time."""

from swarmpy.cli.commands.service.log_search import OUTPUT_PATH, search_query
from swarmpy.cli.commands.service.logs import build_query, print_frames, slot_width
from swarmpy.cli.commands.service.table import LOGS_FLAGS
from swarmpy.cli.format.output import echo_lines
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli.handlers import list_stack_objects, validate_stack_name
from swarmpy.features.stacks.cli.releases import failure_logs


def logs(parsed: ParsedArgs) -> int:
    """Print the logs of all services, or of those named by their key in the file or by their full name."""
    if parsed.has("release"):
        return _failure_logs(parsed)
    client, query, (stack, *keys) = Client(parsed.host), build_query(parsed), parsed.args
    services = {item["Spec"]["Name"]: item for item in list_stack_objects(client, stack, "/services")}
    width = max((slot_width("services", item) for item in services.values()), default=1)
    if search_query(parsed):
        found = client.stream(OUTPUT_PATH, query | {"stack": stack, "services": ",".join(keys)})
        print_frames(client, parsed, found, width)
        return 0
    if not services:
        raise CommandError(f"nothing found in stack: {stack}")
    names = [f"{stack}_{key}" if f"{stack}_{key}" in services else key for key in keys]
    if unknown := [name for name in names if name not in services]:
        raise CommandError(f"stack {stack} has no service {unknown[0]}: see 'swarmpy stack services {stack}'")
    chunks = client.stream(f"/swarmpy/v1/stacks/{stack}/logs", query | {"services": ",".join(names)})
    print_frames(client, parsed, chunks, width)
    return 0


def _failure_logs(parsed: ParsedArgs) -> int:
    stack = validate_stack_name(parsed.args[0])
    number = parsed.values["release"]
    if parsed.args[1:] or any(parsed.has(flag.name) for flag in LOGS_FLAGS):
        raise CommandError("--release shows saved lines, and takes no service and no other option")
    lines = failure_logs(Client(parsed.host), stack, number)
    if not lines:
        raise CommandError(
            f"no logs of failed tasks are kept for release {number}: see 'swarmpy stack history {stack}'"
        )
    echo_lines(lines)
    return 0
