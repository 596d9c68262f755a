"""The handlers of the commands for followed stacks."""

import time
from functools import partial
from typing import Any

from swarmpy.cli.commands.service.waiting.outcome import outages_first
from swarmpy.cli.format.human import escape_control, time_ago, truncate
from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.outage import is_outage, outlast_outage
from swarmpy.features.routes.cli import urls
from swarmpy.features.stacks.cli import releases, takeover
from swarmpy.features.stacks.cli.handlers import list_stack_objects, validate_stack_name
from swarmpy.features.stacks.cli.report import indented, print_plan
from swarmpy.features.stacks.cli.warning_log import WarningLog
from swarmpy.model import step_report
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.text import decode_text
lazy from swarmpy.cli.credentials import auth_header
lazy from swarmpy.features.git.cli.env_input import read_variables
lazy from swarmpy.model import grants

Json = dict[str, Any]
REQUEST_TIMEOUT = 900.0
"""The timeout in seconds.

It is long because the reply to a change of variables comes only after a commit has been fetched and loaded
with them.
"""
POLL_INTERVAL = 0.5
LOG_END_POLLS = 6
QUIET_WAIT = 10.0
"""Seconds to wait for the leader's poll of the repository before printing what the command waits for."""
_DOCKER_HUB = ("docker.io", "index.docker.io", "registry-1.docker.io")
_SETTINGS = ("branch", "images", "interval", "previews", "preview-domain", "preview-limit")
_LIMITS = {
    "build-cpus": "nano_cpus",
    "build-memory": "memory",
    "build-size": "size",
    "build-timeout": "timeout",
}
_ROUTES = {"route": "add_routes", "route-rm": "remove_routes"}
_HEADERS = {
    "Number": "BUILD",
    "CreatedSince": "CREATED",
    "Commit": "COMMIT",
    "Author": "AUTHOR",
    "Subject": "SUBJECT",
    "State": "STATE",
    "Release": "RELEASE",
    "Reason": "REASON",
}


def _path(parsed: ParsedArgs, rest: str) -> str:
    return f"/swarmpy/v1/stacks/{validate_stack_name(parsed.args[0])}/{rest}"


def _variables(paths: list[str]) -> dict[str, str]:
    values = read_variables(filter(None, paths))
    if any(paths) and not values:
        raise CommandError(f'{paths[-1]} has no variables: to remove those that are stored, give "" instead')
    return values


def _token(path: str) -> str:
    if not path:
        return ""
    try:
        with open(path, "rb") as file:
            token = decode_text(file.read(8192), path).strip()
    except OSError as error:
        raise CommandError(f"cannot read the file with the token: {error.strerror}") from None
    if not token:
        raise CommandError(f'{path} has no token: to remove the one that is stored, give "" instead')
    return token


def _logins(registries: list[str]) -> dict[str, str]:
    logins = {}
    for given in filter(None, registries):
        registry = given.removeprefix("https://").removeprefix("http://").partition("/")[0]
        if registry != "localhost" and {".", ":"}.isdisjoint(registry):  # it would mean a user of Docker Hub
            raise CommandError(f"invalid registry {given!r}: give its host, such as ghcr.io or docker.io")
        host = "" if registry in _DOCKER_HUB else registry
        logins[host] = header = auth_header(f"{host or 'docker.io'}/image")
        if len(header) <= len("e30="):  # an empty object
            raise CommandError(f"this machine has no login for {registry}: run 'docker login {registry}'")
    return logins


def _preview_grants(texts: list[str]) -> list[str]:
    try:
        found = [grants.parse(text) for text in texts if text]
    except ValueError as error:
        raise CommandError(str(error)) from None
    for grant in found:
        if risk := grants.risk_of(grant):
            warn(f"Warning: with {grant}, whoever can push a branch can {risk}")
    return list(map(str, found))


def _changes(parsed: ParsedArgs) -> Json:
    settings = {name.replace("-", "_"): parsed.values[name] for name in _SETTINGS if parsed.has(name)}
    if parsed.has("compose-file"):
        settings["files"] = parsed.get_list("compose-file")
    for flag, field in (("env-file", "variables"), ("preview-env-file", "preview_variables")):
        if parsed.has(flag):
            settings[field] = _variables(parsed.get_list(flag))
    if parsed.has("preview-grant"):
        settings["preview_grants"] = _preview_grants(parsed.get_list("preview-grant"))
    if parsed.has("registry-auth"):
        settings["logins"] = _logins(parsed.get_list("registry-auth"))
    return {
        "url": "".join(parsed.args[1:]),
        "token": _token(parsed.get_str("token-file")) if parsed.has("token-file") else None,
        "host_key": " ".join(parsed.get_str("host-key").split()[:2]),
        "webhook": parsed.get_bool("webhook") if parsed.has("webhook") else None,
        "read_as_compose": parsed.get_bool("read-as-compose"),
        **({"plan": True} if parsed.get_bool("plan") else {}),
        **({"label_routes": parsed.get_bool("label-routes")} if parsed.has("label-routes") else {}),
        **({"take_over": True} if parsed.get_bool("take-over") else {}),
        "settings": settings,
        "limits": {field: parsed.values[flag] for flag, field in _LIMITS.items() if parsed.has(flag)},
        **{field: parsed.get_list(flag) for flag, field in _ROUTES.items() if parsed.has(flag)},
    }


def follow(parsed: ParsedArgs) -> int:
    """Follow a repository, and wait for the deployment of its newest commit."""
    client = Client(parsed.host, timeout=REQUEST_TIMEOUT)
    name = parsed.args[0]
    is_plan = parsed.get_bool("plan")
    try:
        reply = client.call("POST", _path(parsed, "follow"), _changes(parsed))
    except ApiError as error:
        _print_host_key(error.details)
        key = error.details.get("public_key")
        if key and error.details["denied"]:
            echo(f"Add this deploy key to the repository, with read access, and repeat the command:\n{key}")
        if is_plan and error.status != 424:
            raise CommandError(f"{indented(error.text)}\nNothing was changed.") from None
        raise
    if is_plan:
        _print_plan(reply)
        return 0
    _print_host_key(reply)
    summary = f"Stack {name} follows {reply['branch']}"
    if "url" in reply:
        summary += f" of {reply['url']}"
    echo(escape_control(summary))
    for address, service in reply.get("routes", {}).items():
        echo(f"Stored route: {service}={address}")
    for warning in reply.get("warnings", ()):
        warn(f"Warning: {warning}")
    if secret := reply.get("webhook_secret"):
        echo(f"Webhook URL: https://MANAGER:{reply['webhook_port'] or 'PORT'}/swarmpy/v1/hooks/{name}")
        echo(f"Webhook secret: {secret}")
        if not reply["webhook_port"]:
            warn("Warning: webhooks need the TLS listener: run 'swarmpy swarm update --api-port PORT'")
    if reply["deploys"] and not parsed.get_bool("detach"):
        wait_for_build(client, name, reply["last_build"] + 1)
    return 0


def _print_plan(reply: Json) -> None:
    echo(escape_control(f"Commit {reply['commit'][:7]} of {reply['branch']} in {reply['url']}"))
    steps = [*reply["steps"], *reply["leftovers"]]
    warnings = list(reply["warnings"])
    for step in steps:
        where = step_report.location_prefix(reply["locations"], step)
        warnings += (where + step_report.with_subject(step, warning) for warning in step["warnings"])
    for warning in warnings:
        warn(escape_control(f"Warning: {warning}"))
    for note in reply["notes"]:
        echo(escape_control(f"Note: {note}"))
    if reply["builds"]:
        echo(escape_control(f"It builds {', '.join(reply['builds'])}; a new image updates its services"))
    print_plan(steps, reveal=False)


def _print_host_key(reply: Json) -> None:
    if key := reply.get("host_key"):
        echo(escape_control(f"Pinned host key: {key}"))


def wait_for_build(client: Client, name: str, first: int) -> None:
    """Show the log of the newest build from the number `first` on, and then its release."""
    path = f"/swarmpy/v1/stacks/{name}/builds"
    shown = ""
    cause = reported = ""
    started = time.monotonic()
    while True:
        if build := _newest_build(client, name, first):
            build = outlast_outage(partial(client.get, f"{path}/{build['number']}"), warn)
            _print_log(_unseen(shown, build["log"]))
            shown = build["log"]
            if build["release"] or build["state"] == "succeeded":
                _finish(client, name, build)
                return
            if build["state"] == "failed":
                advice = f"Push a fix, or try the same commit again with 'swarmpy stack follow {name}'."
                if build.get("take_over"):
                    advice = (
                        f"Compose still serves. Try again with 'swarmpy stack follow --take-over {name}'."
                    )
                raise CommandError(
                    f"commit {build['commit'][:7]} failed: {indented(build['reason'])}\n{advice}"
                )
            cause = build["reason"]
        elif time.monotonic() - started > QUIET_WAIT:
            cause = "the leader is asking the repository for its newest commit"
        if cause and cause != reported:
            warn(escape_control(f"Waiting: {cause}"))
        reported = cause
        time.sleep(POLL_INTERVAL)


class _RepositoryError(CommandError):
    """The leader's last poll of the repository has failed. It polls again."""


def _newest_build(client: Client, name: str, first: int) -> Json | None:
    """Return the newest build whose number is at least `first`, or None.

    A failed poll of the repository counts as an error only while there is no such build, or that build is
    waiting.
    """

    def read() -> Json | None:
        stack = client.get(f"/swarmpy/v1/stacks/{name}/builds")
        build: Json | None = stack["build"]
        if build and build["number"] < first:
            build = None
        is_waiting = build is None or (build["state"] == "building" and build["reason"])
        if is_waiting and stack["error"]:
            raise _RepositoryError(f"cannot read the repository: {escape_control(stack['error'])}")
        return build

    def is_transient(error: CommandError) -> bool:
        return isinstance(error, _RepositoryError) or is_outage(error)

    outlook = f"The cluster keeps trying, and deploys once it can: see 'swarmpy status {name}'."
    return outlast_outage(read, warn, outlook, is_transient=is_transient)


def _finish(client: Client, name: str, build: Json) -> None:
    """End as `stack deploy --atomic` does: with the outcome of the release, if there is one, and the URLs."""

    def read_services() -> list[Json]:
        services: list[Json] = outlast_outage(lambda: list_stack_objects(client, name, "/services"), warn)
        return services

    if release := build["release"]:
        with outages_first(client, [service["ID"] for service in read_services()]):
            if build.get("take_over"):
                takeover.wait(client, name, release, quiet=False)
            else:
                releases.wait_atomic(client, name, release, WarningLog(), quiet=False)
        _print_log_end(client, name, build)
    specs = (service["Spec"] for service in read_services())
    if routed := {spec["Name"] for spec in specs if spec["Labels"].get(ROUTES_LABEL)}:
        urls.print_urls(client, routed, wait=True)


def _print_log_end(client: Client, name: str, shown: Json) -> None:
    """Print the lines that the leader adds to a build's log just after its release has ended.

    This gives up after a few polls, because a release with a canary may still be running.
    """
    path = f"/swarmpy/v1/stacks/{name}/builds/{shown['number']}"
    for _ in range(LOG_END_POLLS):
        build = outlast_outage(lambda: client.get(path), warn)
        if build["state"] != "deploying":
            _print_log(_unseen(shown["log"], build["log"]))
            return
        time.sleep(POLL_INTERVAL)


def _unseen(shown: str, log: str) -> str:
    """Return the part of `log` that follows the text already `shown`.

    A long log is cut at its beginning, so the end of `shown` is searched for if `log` no longer starts with
    it.
    """
    if log.startswith(shown):
        return log.removeprefix(shown)
    return log.rpartition(shown[-500:])[2]


def _print_log(text: str) -> None:
    for line in text.split("\n")[:-1]:
        echo(escape_control(line.rstrip("\r").rpartition("\r")[2].expandtabs()))


def unfollow(parsed: ParsedArgs) -> int:
    """Stop following a repository."""
    name = parsed.args[0]
    reply = Client(parsed.host).call("DELETE", _path(parsed, "follow"))
    for preview in reply["previews"]:
        echo(f"Removing the preview {preview} with its volumes")
    for preview, until in reply.get("stopped", {}).items():
        echo(f"Stopping the preview {preview}; its volumes stay until {until[:16].replace('T', ' ')} UTC")
    if name in reply["previews"]:
        echo("The next commit to its branch creates it again")
    else:
        echo(f"Stack {name} no longer follows its repository")
    if reply.get("keeps_settings"):
        echo(
            f"Its stored variables, files, routes and credentials stay until 'swarmpy stack rm {name}', and "
            f"'swarmpy stack follow {name}' resumes"
        )
    return 0


def builds(parsed: ParsedArgs) -> int:
    """List a stack's builds, oldest first."""
    stack = Client(parsed.host).get(_path(parsed, "builds"))
    listed = stack["builds"]
    format_ = parsed.get_str("format")
    print_list(list(map(_row, listed)), _HEADERS, tuple(_HEADERS)[:-1], format_=format_, quiet=False)
    for build in listed:
        if build["reason"] and not build["ended_at"] and not format_:
            warn(escape_control(f"Build {build['number']} is waiting: {build['reason']}"))
    if listed and listed[-1]["state"] == "failed" and not format_:
        warn(f"Build {listed[-1]['number']} failed: {indented(listed[-1]['reason'])}")
    for warning in stack.get("warnings", ()):
        warn(escape_control(f"Warning: {warning}"))
    return 0


def _row(build: Json) -> dict[str, str]:
    row = {
        "Number": str(build["number"]),
        "CreatedSince": time_ago(build["created_at"]),
        "Commit": build["commit"][:7],
        "Author": build["author"],
        "Subject": truncate(build["subject"], 60),
        "State": build["state"],
        "Release": str(build["release"] or ""),
        "Reason": build["reason"],
    }
    return {key: escape_control(value) for key, value in row.items()}


def build_log(parsed: ParsedArgs) -> int:
    """Print a build's log, and how it ended."""
    client = Client(parsed.host)
    number = "".join(parsed.args[1:]) or str(
        (client.get(_path(parsed, "builds"))["build"] or {}).get("number", 0)
    )
    if not (number.isascii() and number.isdecimal()):
        raise CommandError(f"invalid build {number!r}: use a number from 'swarmpy stack builds'")
    build = client.get(_path(parsed, f"builds/{number}"))
    _print_log(build["log"])
    if build["state"] == "failed" and build["release"]:
        releases.report_failure_logs(client, parsed.args[0], build["release"])
    echo(": ".join(filter(None, (f"Build {number}", build["state"], indented(build["reason"])))))
    return 0
