"""`swarmpy stack env ls | set | unset`: the stored variables of a followed stack."""

import base64
import posixpath
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.outage import outlast_outage
from swarmpy.features.git.cli import env_input, handlers
from swarmpy.features.stacks.cli.handlers import validate_stack_name

Json = dict[str, Any]
_HEADERS = {"Name": "NAME", "Value": "VALUE", "Path": "PATH", "DiffersIn": "OTHER VALUE IN"}


def _path(parsed: ParsedArgs) -> str:
    return f"/swarmpy/v1/stacks/{validate_stack_name(parsed.args[0])}/env"


def _read(parsed: ParsedArgs) -> Json:
    query = {flag: "true" for flag in ("previews", "reveal") if parsed.get_bool(flag)}
    reply: Json = Client(parsed.host).call("GET", _path(parsed), query=query)
    return reply


def ls(parsed: ParsedArgs) -> int:
    """List the stored variables, and the services that run with another value."""
    reply = _read(parsed)
    rows = [
        {
            "Name": item["name"],
            "Value": item.get("value", "***"),
            "Path": item["path"],
            "DiffersIn": ", ".join(item["differs_in"]),
        }
        for item in reply["variables"]
    ]
    empty_files = set(reply["files"]) - {row["Path"] for row in rows}
    rows += [dict.fromkeys(_HEADERS, "") | {"Path": path} for path in sorted(empty_files)]
    format_ = parsed.get_str("format")
    if format_ in ("", "table"):
        rows = [{key: escape_control(value) for key, value in row.items()} for row in rows]
    print_list(rows, _HEADERS, tuple(_HEADERS), format_=format_, quiet=False)
    return 0


def set_variables(parsed: ParsedArgs) -> int:
    """Store the given variables, or with --use-stored apply those that are stored already."""
    is_secret_file = parsed.has("path") and parsed.has("value-file") and not parsed.args[1:]
    if is_secret_file and not parsed.has("use-stored", "env-file"):
        content = env_input.read_content(parsed.get_str("value-file"))
        return _change(parsed, {"content": base64.b64encode(content).decode()})
    if not parsed.get_bool("use-stored"):
        return _change(parsed, {"values": _given_values(parsed)})
    if parsed.has("env-file", "value-file", "path") or any("=" in word for word in parsed.args[1:]):
        raise CommandError("--use-stored takes only names: set new values with another command")
    names = parsed.args[1:] or [item["name"] for item in _read(parsed)["variables"] if not item["path"]]
    if not names:
        raise CommandError("no variables are stored: give NAME=VALUE without --use-stored")
    return _change(parsed, {"confirm": names})


def _given_values(parsed: ParsedArgs) -> dict[str, str]:
    words = parsed.args[1:]
    if parsed.has("value-file"):
        if len(words) != 1 or "=" in words[0] or parsed.has("env-file"):
            raise CommandError(
                "--value-file sets one variable or a secret's file: give only the variable's name after the "
                "stack, or the file's --path"
            )
        return {words[0]: env_input.read_value(parsed.get_str("value-file"))}
    values = env_input.read_variables(parsed.get_list("env-file"))
    for number, word in enumerate(words, 1):
        name, equals, value = word.partition("=")
        if not equals:  # the word is not repeated: it may be a part of a secret
            raise CommandError(f"variable {number} has no value: write NAME=VALUE, or use --value-file")
        values[name] = value
    is_empty_file = parsed.get_str("path") and parsed.has("env-file")
    if not values and not is_empty_file:
        raise CommandError("there is nothing to set: give NAME=VALUE, or an --env-file that has variables")
    return values


def unset(parsed: ParsedArgs) -> int:
    """Remove the given variables, or a whole stored file."""
    names = parsed.args[1:]
    if not names and not parsed.get_str("path"):
        raise CommandError("there is nothing to remove: give names, or the --path of a stored file")
    return _change(parsed, {"remove": names, "remove_file": not names})


def _change(parsed: ParsedArgs, change: Json) -> int:
    """Send the change, and wait for each deployment that it starts."""
    client = Client(parsed.host, timeout=handlers.REQUEST_TIMEOUT)
    stack = parsed.args[0]
    previews = parsed.get_bool("previews")
    deploys = not parsed.get_bool("no-deploy")
    if deploys:
        echo("Checking the change against the repository")
    request = change | {"path": parsed.get_str("path"), "previews": previews, "deploy": deploys}
    reply = client.call("POST", _path(parsed), request)
    builds = reply["builds"]
    for warning in reply.get("warnings", ()):
        warn(escape_control(f"Warning: {warning}"))
    echo(f"Stored the change for {'the previews of ' if previews else ''}stack {stack}")
    if not builds and previews:
        echo("It takes effect with each preview's next commit")
    elif not builds:
        echo(f"It takes effect with the next commit, or with 'swarmpy stack follow {stack}'")
    status = 0
    for build in builds:
        echo(f"Deploying commit {build['commit'][:7]} of stack {build['stack']} again")
        if build["head"] != build["commit"]:
            echo(
                f"To deploy the newer commit {build['head'][:7]}, run 'swarmpy stack follow {build['stack']}'"
            )
        if parsed.get_bool("detach"):
            continue
        try:
            handlers.wait_for_build(client, build["stack"], build["number"])
        except CommandError as error:
            warn(error.message)
            status = 1
    if status:
        warn(f"The change stays stored, and the next deployment will use it: see 'swarmpy status {stack}'")
    elif builds and not parsed.get_bool("detach"):
        _report_other_values(client, parsed, {*change.get("values", ()), *change.get("confirm", ())})
    return status


def _report_other_values(client: Client, parsed: ParsedArgs, names: set[str]) -> None:
    """After a deployment, name the services that have not got a new value, whatever the reason."""
    query = {"previews": "true"} if parsed.get_bool("previews") else {}
    listed = outlast_outage(lambda: client.call("GET", _path(parsed), query=query), warn)
    path = posixpath.normpath(parsed.get_str("path"))
    place = path if path in listed["files"] else ""
    if not place:  # the API's reply has already warned about variables in stored files
        names = names - {item["name"] for item in listed["variables"] if item["path"]}
    for item in listed["variables"]:
        if item["name"] in names and item["path"] == place and item["differs_in"]:
            warn(
                f"Warning: another value of {item['name']} still runs in {', '.join(item['differs_in'])}: "
                "`environment` or an `env_file` sets it"
            )
