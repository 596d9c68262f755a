"""Adds a service that is behind a profile to its stack for one run, from the stack's file or commit."""

import sys
import time
from contextlib import redirect_stdout
from functools import partial

from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.features.stacks.cli import deploy, followed
from swarmpy.model.labels import NAMESPACE_LABEL

POLL_INTERVAL = 0.5


def prepare(client: Client, parsed: ParsedArgs) -> bool:
    """Create the temporary service, or return False if its name is of no stack. Raises CommandError."""
    name = parsed.args[0]
    stacks = {item["Spec"]["Labels"].get(NAMESPACE_LABEL, "") for item in client.get("/services")}
    stack = max((one for one in stacks if name.startswith(f"{one}_")), key=len, default="")
    if not stack:
        return False
    key = name.removeprefix(f"{stack}_")
    try:
        with redirect_stdout(sys.stderr):  # standard output is the command's alone
            if followed.by_stack(client).get(stack, {}).get("branch") and not parsed.has("compose-file"):
                _from_commit(client, stack, key)
            else:
                _from_files(parsed, stack, key)
    except CommandError as error:
        raise CommandError(
            f"service {name} not found, and not added from a profile:\n{error.message}"
        ) from None
    return True


def _from_files(parsed: ParsedArgs, stack: str, key: str) -> None:
    flags = ParsedArgs(parsed.path, parsed.host)
    flags.args = [stack]
    flags.values = {
        "compose-file": parsed.get_list("compose-file"),
        "env-file": parsed.get_list("compose-env-file"),
    }
    deploy.add_temporary(flags, key)


def _from_commit(client: Client, stack: str, key: str) -> None:
    """Have the leader load the commit that runs, and show its log meanwhile."""
    path = f"/swarmpy/v1/stacks/{stack}/runs"
    path += "/" + client.call("POST", path, {"Service": key})["id"]
    shown: set[str] = set()
    while True:
        build = outlast_outage(partial(client.get, path), warn, "The service has not been run.")
        lines = build["log"].splitlines()
        if build["state"] == "building" and build["reason"]:
            lines.append(f"Waiting: {build['reason']}")
        for line in lines:
            if line not in shown:
                echo(line)
        shown.update(lines)
        if build["state"] == "succeeded":
            return
        if build["state"] != "building":
            raise CommandError(build["reason"])
        time.sleep(POLL_INTERVAL)
