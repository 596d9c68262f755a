"""Handlers for `swarmpy user`."""

from typing import Any

from swarmpy.cli.format.output import echo, print_inspect, print_list, remove_each, warn
from swarmpy.cli.output_file import open_output
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, is_tcp, path_segment
lazy from swarmpy.client.tcp import Address, parse_addresses
lazy from swarmpy.features.users.cli.docker_context import write_context

USERS = "/swarmpy/v1/users"
_HEADERS = {
    "Name": "NAME",
    "Role": "ROLE",
    "Stacks": "STACKS",
    "Grants": "GRANTS",
    "State": "STATE",
    "Expires": "EXPIRES",
}
_UPDATES = {
    "role": "Role",
    "stack-add": "AddStacks",
    "stack-rm": "RemoveStacks",
    "all-stacks": "AllStacks",
    "grant-add": "AddGrants",
    "grant-rm": "RemoveGrants",
    "expires": "ExpiresIn",
}
Json = dict[str, Any]


def _path(reference: str) -> str:
    return f"{USERS}/{path_segment(reference)}"


def _fields(parsed: ParsedArgs, names: dict[str, str]) -> Json:
    return {field: parsed.values[flag] for flag, field in names.items() if parsed.has(flag)}


def create(parsed: ParsedArgs) -> int:
    """Create a user."""
    if not parsed.has("role"):
        raise CommandError("--role is required: viewer, deployer (with --stack) or admin")
    fields = _fields(parsed, {"role": "Role", "stack": "Stacks", "grant": "Grants", "expires": "ExpiresIn"})
    return _issue(parsed, USERS, {"Name": parsed.args[0], **fields})


def rotate(parsed: ParsedArgs) -> int:
    """Replace a user's credentials."""
    fields = _fields(parsed, {"grace": "Grace", "expires": "ExpiresIn"})
    return _issue(parsed, f"{_path(parsed.args[0])}/rotate", fields)


def _issue(parsed: ParsedArgs, path: str, body: Json) -> int:
    """Request credentials. The file is opened first, so that a bad path changes nothing."""
    client = Client(parsed.host)
    target = parsed.get_str("docker-context")
    if not parsed.has("docker-context"):
        if parsed.has("docker-host"):
            raise CommandError("--docker-host needs --docker-context")
        _print_token(client.call("POST", path, body))
        return 0
    if target in ("", "-"):
        raise CommandError("--docker-context needs the name of a file: stdout is for the token")
    in_use = parse_addresses(client.host)[0] if is_tcp(client.host) else None
    host = parsed.get_str("docker-host").strip("[]") or (in_use.host if in_use else _advertised(client))
    with open_output(target) as file:
        reply = client.call("POST", path, {**body, "DockerHost": host})
        _print_token(reply)
        address = in_use if in_use and in_use.host == host else Address(host, reply["Port"])
        write_context(file, parsed.args[0], address, reply["TLS"])
    warn(f"For the docker CLI, run: docker context import NAME {target}")
    return 0


def _advertised(client: Client) -> str:
    return str(client.get("/swarmpy/v1/status")["node"]["address"])


def _print_token(reply: Json) -> None:
    echo(reply["Token"])
    if url := reply.get("Dashboard"):
        cli = ", or pass it in SWARMPY_TOKEN" if reply["Port"] else ""
        warn(f"This token is not shown again. Sign in with it at {url}{cli}.")
        return
    warn("This token is not shown again. Pass it in SWARMPY_TOKEN, or to 'swarmpy context create'.")
    if not reply["Port"]:
        warn("Warning: the API listener is off: turn it on with 'swarmpy swarm update --api-port 2376'")


def update(parsed: ParsedArgs) -> int:
    """Change a user."""
    if not (fields := _fields(parsed, _UPDATES)):
        raise CommandError(f"nothing to change: see '{parsed.path} --help'")
    client = Client(parsed.host)
    stack = _followed_stack(client, parsed.args[0])
    client.call("POST", _path(parsed.args[0]), fields)
    echo(parsed.args[0])
    if stack and not _followed_stack(client, parsed.args[0]):
        _warn_of_pushes(stack)
    return 0


def resume(parsed: ParsedArgs) -> int:
    """End the suspension of users, continuing after failures."""
    client = Client(parsed.host)
    return remove_each(parsed.args, lambda name: client.call("POST", _path(name), {"Resume": True}))


def _followed_stack(client: Client, reference: str) -> str:
    """Return the stack whose commits are deployed as this user, or ""."""
    user = client.get(_path(reference))
    stack: str = user["Name"].removeprefix("git@")
    if (user["Name"], user["Role"], user["Stacks"]) != (f"git@{stack}", "deployer", [stack]):
        return ""
    follows = client.get("/swarmpy/v1/follows")["follows"]
    return stack if any(one["stack"] == stack and not one["preview_of"] for one in follows) else ""


def _warn_of_pushes(stack: str) -> None:
    warn(
        f"Warning: stack {stack} was deployed as this user, so its next commits will fail: run "
        f"'swarmpy stack follow {stack}' to undo that, or 'swarmpy stack unfollow {stack}'"
    )


def _row(user: Json) -> dict[str, str]:
    return {
        **{key: user[key] for key in ("ID", "Name", "Role", "State")},
        "Stacks": ", ".join(user["Stacks"]) or "(all)",
        "Grants": ", ".join(user["Grants"]),
        "Expires": f"{user['ExpiresAt'][:19]}Z" if user["ExpiresAt"] else "never",
    }


def ls(parsed: ParsedArgs) -> int:
    """List the users."""
    rows = list(map(_row, Client(parsed.host).get(USERS)))
    headers = {"ID": "ID", **_HEADERS}
    print_list(
        rows, headers, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet")
    )
    return 0


def inspect(parsed: ParsedArgs) -> int:
    """Print users as JSON."""
    client = Client(parsed.host)
    return print_inspect(parsed.args, lambda name: client.get(_path(name)), parsed.get_str("format"))


def rm(parsed: ParsedArgs) -> int:
    """Remove users, continuing after failures."""
    client = Client(parsed.host)

    def remove(reference: str) -> None:
        stack = _followed_stack(client, reference)
        client.call("DELETE", _path(reference))
        if stack:
            _warn_of_pushes(stack)

    return remove_each(parsed.args, remove)
