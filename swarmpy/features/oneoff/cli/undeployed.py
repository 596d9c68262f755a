"""Adds a service that is not deployed to its stack for one run, from the stack's file or commit."""

import sys
import time
from contextlib import redirect_stdout, suppress
from functools import partial

from swarmpy import compose
from swarmpy.cli.commands.service.dependencies import HoldTimer
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.compose.problems import Problems
from swarmpy.features.stacks.cli import deploy, followed, loading
from swarmpy.model.labels import NAMESPACE_LABEL

POLL_INTERVAL = 0.5
NOT_RUN = "The command has not been run."


def prepare(client: Client, parsed: ParsedArgs) -> str:
    """Create the temporary service, wait for its dependencies, and return its name. Raises CommandError."""
    name = parsed.args[0]
    if "-" in parsed.get_list("compose-file"):
        raise CommandError("standard input is for the command: give -c the name of a file")
    follows = set[str]()
    if not parsed.has("compose-file"):
        follows = {stack for stack, follow in followed.by_stack(client).items() if follow.get("branch")}
    stack, key = _split(client, parsed, follows)
    try:
        with redirect_stdout(sys.stderr):  # standard output is the command's alone
            if stack in follows:
                _from_commit(client, stack, key, no_deps=parsed.get_bool("no-deps"))
            else:
                name = deploy.add_temporary(_flags(parsed, stack), key)
    except CommandError as error:
        raise CommandError(
            f"service {name} not found, and not added from a Compose file:\n{error.message}"
        ) from None
    _await_dependencies(client, name)
    return name


def _flags(parsed: ParsedArgs, stack: str) -> ParsedArgs:
    """Return the command line of `stack deploy` that reads the same files."""
    flags = ParsedArgs(parsed.path, parsed.host)
    flags.args = [stack]
    flags.global_words, flags.words = parsed.global_words, parsed.words
    flags.values = {
        "compose-file": parsed.get_list("compose-file"),
        "env-file": parsed.get_list("compose-env-file"),
        "no-deps": parsed.get_bool("no-deps"),
    }
    return flags


def _split(client: Client, parsed: ParsedArgs, follows: set[str]) -> tuple[str, str]:
    """Return the stack and the key in STACK_KEY. Either may have underscores. Raises CommandError."""
    name = parsed.args[0]
    found = {name[:at]: name[at + 1 :] for at in range(1, len(name) - 1) if name[at] == "_"}
    if stack := max(found.keys() & follows, key=len, default=""):
        return stack, found[stack]
    keys = _keys_in_file(parsed)
    if name in keys:
        raise CommandError(
            f"service {name} not found: name it STACK_{name}, where STACK is the name that you give to "
            "'swarmpy stack deploy'"
        )
    stacks = _deployed_keys(client)
    fitting = [stack for stack, key in found.items() if key in keys] or list(found)
    fitting = [stack for stack in fitting if stack in stacks] or fitting
    if len(fitting) == 1:
        if fitting[0] not in stacks and not parsed.get_list("compose-file"):
            _check_first_stack(fitting[0], found[fitting[0]], keys, stacks)
        return fitting[0], found[fitting[0]]
    if fitting and found[fitting[0]] in keys:
        raise CommandError(
            f"service {name} not found, and the Compose file has one for each of the stacks "
            f"{' and '.join(fitting)}: deploy the stack first, or give it another name"
        )
    raise CommandError(
        f"service {name} not found: see 'swarmpy service ls', or name its Compose file with -c"
    )


def _deployed_keys(client: Client) -> dict[str, set[str]]:
    """Return the keys of each stack's services."""
    stacks: dict[str, set[str]] = {}
    for spec in (item["Spec"] for item in client.get("/services")):
        if stack := spec["Labels"].get(NAMESPACE_LABEL):
            stacks.setdefault(stack, set()).add(spec["Name"].removeprefix(f"{stack}_"))
    return stacks


def _check_first_stack(stack: str, key: str, keys: set[str], stacks: dict[str, set[str]]) -> None:
    """Refuse to start a new stack from a Compose file that another stack seems to run. Raises CommandError.

    A misspelled stack name would otherwise start a second database. That database would stay after the run,
    and might share the first one's folder.
    """
    others = [other for other, deployed in stacks.items() if deployed <= keys]
    if others and key in keys:
        other = min(others)
        raise CommandError(
            f"there is no stack {stack}, and the Compose file may be that of stack {other}: run "
            f"{other}_{key}, or name the file with -c to begin stack {stack}"
        )


def _keys_in_file(parsed: ParsedArgs) -> set[str]:
    """Return the keys of all services in the Compose file, or none if the file has an error.

    The error is reported later, when the file is loaded for a known stack.
    """
    flags = _flags(parsed, "")
    flags.values["profile"] = ["*"]
    with suppress(compose.ComposeError):
        return set(loading.Files(flags).load(Problems()).model["services"])
    return set()


def _await_dependencies(client: Client, name: str) -> None:
    """Wait until the service is no longer held. If that fails, remove it. Raises CommandError."""
    service = client.get(f"/services/{name}")
    if not service.get("HeldSince"):
        return
    try:
        _wait_while_held(client, service["ID"])
    except CommandError, KeyboardInterrupt:
        with suppress(CommandError):  # the leader removes it later
            client.call("DELETE", f"/services/{service['ID']}")
        raise


def _wait_while_held(client: Client, service_id: str) -> None:
    read = partial(client.call, "POST", "/swarmpy/v1/progress", {"Services": [service_id]})
    timer = HoldTimer()
    shown = ""
    while statuses := outlast_outage(read, warn, NOT_RUN)["services"]:
        if not (held := statuses[0].get("held")):
            return
        if timer.gives_up(held, time.monotonic()):
            raise CommandError(
                f"a dependency is not ready: {held['reason']}\n{NOT_RUN} To run it regardless, add --no-deps."
            )
        if held["reason"] != shown:
            shown = held["reason"]
            warn(shown[:1].upper() + shown[1:])
        time.sleep(POLL_INTERVAL)
    raise CommandError(f"the service was removed while it waited for its dependencies. {NOT_RUN}")


def _from_commit(client: Client, stack: str, key: str, *, no_deps: bool) -> None:
    """Have the leader load the commit that runs, and show its log meanwhile."""
    path = f"/swarmpy/v1/stacks/{stack}/runs"
    request = {"Service": key, "NoDeps": True} if no_deps else {"Service": key}
    path += "/" + client.call("POST", path, request)["id"]
    shown: set[str] = set()
    while True:
        build = outlast_outage(partial(client.get, path), warn, NOT_RUN)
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
