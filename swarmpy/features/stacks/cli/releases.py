"""`swarmpy stack history | diff | rollback`, and waiting for the end of a release."""

import shlex
import sys
import time
from collections.abc import Iterator
from typing import Any

from swarmpy.cli.commands.propagation import wait_for_nodes
from swarmpy.cli.commands.service.waiting.outcome import OutcomeReporter, commands_in, outages_first
from swarmpy.cli.commands.service.waiting.rollout import MAX_REDRAWN_LINES
from swarmpy.cli.format.human import escape_control, short_id, time_ago, truncate
from swarmpy.cli.format.output import echo, echo_lines, print_list, warn
from swarmpy.cli.format.progress import POLL_INTERVAL, ProgressWriter, QuietProgressWriter
from swarmpy.cli.format.task_logs import format_lines
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.outage import outlast_outage
from swarmpy.features.stacks.cli import followed, report
from swarmpy.features.stacks.cli.handlers import list_stack_objects, validate_stack_name
from swarmpy.features.stacks.cli.warning_log import WarningLog
lazy from swarmpy.cli.commands.backup.times import snapshot_fields
lazy from swarmpy.model.storage import noun_of

Release = dict[str, Any]
_HEADERS = {
    "Number": "RELEASE",
    "CreatedSince": "CREATED",
    "Author": "AUTHOR",
    "Commit": "COMMIT",
    "State": "STATE",
    "FailedRequests": "FAILED REQUESTS",
    "Description": "DESCRIPTION",
    "CreatedAt": "CREATED AT",
    "Message": "MESSAGE",
    "Reason": "REASON",
    "Images": "IMAGES",
}
_RETURN = ("swarmpy", "stack", "rollback", "--data", "--at")
_COLUMNS = ("Number", "CreatedSince", "Author", "Commit", "State", "FailedRequests", "Description")


def read_history(client: Client, name: str) -> dict[str, Any]:
    """Return the reply of GET /swarmpy/v1/stacks/{name}/releases."""
    reply: dict[str, Any] = client.get(f"/swarmpy/v1/stacks/{name}/releases")
    return reply


def _releases(client: Client, name: str) -> list[Release]:
    reply = read_history(client, name)
    if not reply["releases"]:
        raise CommandError(f"stack {name} has no releases: see 'swarmpy stack ls'")
    return list(reply["releases"])


def history(parsed: ParsedArgs) -> int:
    """List a stack's releases, oldest first."""
    client = Client(parsed.host)
    name = validate_stack_name(parsed.args[0])
    if follow := followed.by_stack(client).get(name):
        warn(escape_control(follow["summary"]))
    releases = _releases(client, name)
    rows = [_row(release, full=parsed.get_bool("no-trunc")) for release in releases]
    failed = _failed_requests(client, name)
    for row in rows:
        row["FailedRequests"] = failed.get(row["Number"], "-")
    columns = tuple(column for column in _COLUMNS if failed or column != "FailedRequests")
    print_list(rows, _HEADERS, columns, format_=parsed.get_str("format"), quiet=False)
    return 0


def _failed_requests(client: Client, name: str) -> dict[str, str]:
    """Return "FAILED of ALL" by number, for the releases during which requests were recorded."""
    try:
        counted = client.get(f"/swarmpy/v1/stacks/{name}/requests")["releases"]
    except ApiError as error:
        warn(escape_control(f"Warning: failed requests are not shown: {error.text}"))
        return {}
    return {str(one["number"]): f"{one['failed_requests']} of {one['requests']}" for one in counted}


def _row(release: Release, *, full: bool) -> dict[str, str]:
    changed = ", ".join(release["changed"])
    action = {
        "rollback": f"rollback to {release['restores']}" + (" with data" if release.get("volumes") else ""),
        "existing": "the stack before its history began",
    }.get(release["source"], "" if release["message"] else changed and f"changed {changed}")
    variables = ", ".join(release.get("changed_variables", ()))
    parts = (action, release["message"], variables and f"variables: {variables}", release["reason"])
    description = "; ".join(filter(None, (*parts, release.get("site_failure"))))
    row = {
        "Number": str(release["number"]),
        "CreatedSince": time_ago(release["created_at"]),
        "Author": release["author"],
        "Commit": release["commit"][: None if full else 7] + ("-dirty" if release["dirty"] else ""),
        "State": release["state"],
        "Description": description if full else truncate(description, 80),
        "CreatedAt": release["created_at"],
        "Message": release["message"],
        "Reason": release["reason"],
        "Images": ", ".join(f"{name}={image}" for name, image in release["images"].items()),
    }
    return {key: escape_control(value) for key, value in row.items()}


def diff(parsed: ParsedArgs) -> int:
    """Show what the latest release changed, what release N changed, or how N and M differ."""
    client = Client(parsed.host)
    name = validate_stack_name(parsed.args[0])
    numbers = parsed.args[1:]
    _releases(client, name)
    query = dict(zip(("to", "from"), reversed(numbers), strict=False))
    reply = client.get(f"/swarmpy/v1/stacks/{name}/diff", **query)
    start = f"release {reply['from']}" if reply["from"] else "an empty stack"
    echo(f"{'Changes' if reply['objects'] else 'No changes'} from {start} to release {reply['to']}")
    report.print_differences(reply["objects"], reveal=parsed.get_bool("reveal"))
    return 0


def rollback(parsed: ParsedArgs) -> int:
    """Return a stack to an earlier release, or with --plan print the changes without applying them."""
    client = Client(parsed.host)
    name = validate_stack_name(parsed.args[0])
    report.check_reveal(parsed)
    plan = parsed.get_bool("plan")
    releases = _releases(client, name)
    request = {
        "To": parsed.values["to"] if parsed.has("to") else None,
        "RunJobs": parsed.get_bool("run-jobs"),
        "Message": parsed.get_str("message"),
    }
    path = f"/swarmpy/v1/stacks/{name}/rollback"
    if parsed.get_bool("data"):
        path = f"/swarmpy/v1/stacks/{name}/data-rollback"
        request |= {"Volumes": parsed.args[1:], "NoSnapshot": parsed.get_bool("no-snapshot")}
        request |= snapshot_fields(parsed)
    elif parsed.args[1:] or parsed.get_bool("no-snapshot") or parsed.has("at"):
        raise CommandError(
            "volumes, --at and --no-snapshot concern the stack's data: add --data, or leave them out"
        )
    try:
        reply = client.call("POST", path, request, query={"plan": "true"} if plan else None)
    except ApiError as error:
        if error.status != 503:
            raise
        advice = f"The rollback may have started: see 'swarmpy stack history {name}' before you try again."
        raise CommandError(f"{escape_control(error.text)}\n{advice}") from None
    steps = [*reply["steps"], *reply["leftovers"]]
    target = reply["target"]
    # These warnings do not apply to a rollback with data, which restores any release as it was.
    if "data" not in reply:
        _warn_of_target(target, releases)
    report.print_warnings(None, steps, WarningLog())
    if plan or reply["release"]:
        message = f" ({target['message']})" if target["message"] else ""
        echo(
            escape_control(
                f"{'Rollback of' if plan else 'Rolling back'} {name} to release {target['number']}{message}"
            )
        )
    if reply.get("advice"):
        warn(escape_control(f"Warning: {reply['advice']}"))
    if names := ", ".join(reply.get("variables", ())):
        echo(escape_control(f"Stored variables that return to release {target['number']}: {names}"))
    if "data" in reply:
        echo_lines(map(escape_control, _describe_data(reply["data"])))
    if plan:
        report.print_plan(steps, reveal=parsed.get_bool("reveal"))
        return 0
    report.print_steps(steps)
    if reply["release"] is None:
        echo(f"Stack {name} already has the specs of release {target['number']}; --to chooses another")
    else:
        _await_rollback(client, name, reply, parsed)
    return 0


def _await_rollback(client: Client, name: str, reply: dict[str, Any], parsed: ParsedArgs) -> None:
    """Wait for a rollback, and print its undo command.

    That command works only after the rollback has saved the present data and replaced it.
    """
    undo = reply.get("data", {}).get("undo")
    if parsed.get_bool("detach"):
        if undo:
            echo(escape_control(f"Once it has replaced the data, to return to the present: {undo}"))
        return
    ids = [step["id"] for step in reply["steps"] if step["kind"] == "service"]
    with outages_first(client, ids):
        release = wait(client, name, reply["release"], quiet=parsed.get_bool("quiet"))[0]
        if undo and (command := undo_of(name, release, undo, *parsed.args[1:])):
            echo(escape_control(f"To return to the present: {command}"))
        _check(name, release)
    echo(f"Release {reply['release']} succeeded: stack {name} is back at release {reply['target']['number']}")


def undo_of(name: str, release: Release, by_number: str, *volumes: str) -> str:
    """Return the command that restores the data that a release has replaced, or "" if it replaced none."""
    if not release.get("has_replaced_data"):
        return ""
    key = release.get("snapshot")
    return shlex.join((*_RETURN, short_id(key), name, *volumes)) if key else by_number


def _describe_data(data: dict[str, Any]) -> Iterator[str]:
    if data.get("snapshot"):
        yield f"Chose snapshot {short_id(data['snapshot'])}"
    for volume in data["volumes"]:
        yield (
            f"~ {noun_of(volume['name'])} {volume['name']} on {volume['node']}: its writes since "
            f"{volume['taken_at'][:19]}Z ({time_ago(volume['taken_at'])}) are "
            f"{'set aside' if data['undo'] else 'lost'}"
        )
    yield from (
        f"Note: {noun_of(name)} {name} stays as it is: {reason}" for name, reason in data["left"].items()
    )
    yield from (f"Note: {note}" for note in data["notes"])


def _warn_of_target(target: Release, releases: list[Release]) -> None:
    if target["state"] != "succeeded":
        warn(f"Warning: release {target['number']} did not succeed")
    elif target.get("site_failure"):
        warn(f"Warning: the site has not worked with release {target['number']}")
    elif any(item["restores"] and item["number"] == target["number"] + 1 for item in releases):
        warn(f"Warning: release {target['number']} was left by an earlier rollback")


def wait_atomic(client: Client, name: str, number: int, log: WarningLog, *, quiet: bool) -> None:
    """Wait for an atomic release and, if it fails, for its rollback. Raises CommandError if it fails."""
    release, following = wait(client, name, number, quiet=quiet)
    if release["state"] == "running":
        warn(f"Release {number} is not rolled out yet: run 'swarmpy stack promote|abort {name}'")
        return
    if release["state"] != "failed" or following is None or not following["restores"]:
        _check(name, release)
        _report_warnings(client, name, log)
        echo(f"Release {number} succeeded")
        return
    warn(escape_control(f"Release {number} failed: {release['reason']}"))
    echo(f"Rolling back {name} to release {following['restores']}")
    _check(name, wait(client, name, following["number"], quiet=quiet)[0])
    outcome = f"release {number} failed, and stack {name} is back at release {following['restores']}"
    if upgraded := following.get("left_upgraded"):
        names = ", ".join(sorted({*upgraded, *following["left_out"]}))
        outcome += f", except for {names}: an older major version returns only with its data"
    elif left_out := following.get("left_out"):
        outcome += (
            f", except for {', '.join(left_out)}: if the older image can still read its data, run "
            f"'swarmpy stack rollback --to {following['restores']} {name}'"
        )
    for sharer, owner in following.get("left_joined", {}).items():
        outcome += f"; {sharer} stays in the network of {owner}, and both keep their new version"
    raise CommandError(outcome)


def already_failing(client: Client, name: str, number: int | None) -> list[str]:
    """Return the services that were failing before a release, and that it leaves unchanged."""
    listed = _read_patiently(client, name) if number else []
    return next((item.get("already_failing", []) for item in listed if item["number"] == number), [])


def check_outcome(client: Client, name: str, number: int | None, *, quiet: bool = False) -> None:
    """Raise CommandError if the release has failed, although the services in its file have succeeded.

    This waits for the verdict on its routes. If the release still waits for anything else, a warning says for
    what.
    """
    listed = _read_patiently(client, name) if number else []
    if number and any(item["number"] == number and item.get("checks_routes") for item in listed):
        listed = [wait(client, name, number, quiet=quiet)[0]]
    for release in (item for item in listed if item["number"] == number):
        if release["state"] in ("failed", "succeeded"):
            _check(name, release)
            if release["changed"]:
                echo(f"Release {number} succeeded")
        elif release["state"] == "running" and not release.get("awaits_promotion"):
            waits = "; ".join(f"{service}: {text}" for service, text in release["progress"].items())
            warn(escape_control(f"Warning: release {number} has not ended ({waits})"))


def _check(name: str, release: Release) -> None:
    if release["state"] != "succeeded":
        ending = "failed" if release["state"] == "failed" else "was superseded"
        hint = "" if commands_in(release["reason"]) else f"\n  see 'swarmpy status {name}'"
        raise CommandError(f"release {release['number']} {ending}: {escape_control(release['reason'])}{hint}")
    if release["reason"]:
        warn(escape_control(f"Warning: {release['reason']}; see 'swarmpy stack ps --no-trunc {name}'"))
    if failure := release.get("site_failure"):
        warn(escape_control(f"Warning: {failure}; see 'swarmpy stack logs {name}'"))


def wait(client: Client, name: str, number: int, *, quiet: bool) -> tuple[Release, Release | None]:
    """Show a release's progress until it ends or needs a promotion. Return it, and the next one if any."""
    writer: ProgressWriter | None = QuietProgressWriter() if quiet else None
    try:
        while True:
            releases = {item["number"]: item for item in _read_patiently(client, name)}
            if (release := releases.get(number)) is None:
                raise CommandError(f"release {number} is no longer in the history of stack {name}")
            if release["state"] == "succeeded" or release.get("awaits_promotion"):
                _wait_for_nodes(client, name)
            if release["state"] == "failed":
                report_failure_logs(client, name, number)
            if release["state"] != "running":
                return release, releases.get(number + 1)
            lines = release["progress"]
            plain = not sys.stdout.isatty() or len(lines) > MAX_REDRAWN_LINES
            writer = writer or ProgressWriter(sys.stdout, plain=plain)
            for service, text in lines.items():
                show = writer.update_line if release.get("awaits_promotion") else writer.update_step
                show(service, text)
            if release.get("awaits_promotion"):
                return release, None
            time.sleep(POLL_INTERVAL)
    except KeyboardInterrupt:
        echo("Operation continuing in background.")
        raise


def failure_logs(client: Client, name: str, number: int) -> list[str]:
    """Return the last log lines of a release's failed tasks, escaped and with headings."""
    lines: list[str] = []
    for log in client.get(f"/swarmpy/v1/stacks/{name}/releases/{number}/logs")["tasks"]:
        shown = format_lines(log["task"], log["lines"], log["problem"])
        ending = "" if shown else " without any output"
        lines += (escape_control(f"service {log['service']}: a task failed{ending}"), *shown)
    return lines


def report_failure_logs(client: Client, name: str, number: int) -> None:
    """Print the logs of a release's failed tasks on stderr, or why they cannot be read."""
    try:
        for line in failure_logs(client, name, number):
            warn(line)
    except CommandError as error:
        warn(escape_control(f"Cannot read the logs of release {number}: {error.message}"))


def _report_warnings(client: Client, name: str, log: WarningLog) -> None:
    """Print what only running tasks reveal about the stack's services."""

    def read() -> Any:
        ids = [service["ID"] for service in list_stack_objects(client, name, "/services")]
        return client.call("POST", "/swarmpy/v1/progress", {"Services": ids})["services"]

    for status in outlast_outage(read, warn):
        OutcomeReporter(warn, log.is_new).warnings(status)


def _read_patiently(client: Client, name: str) -> list[Release]:
    try:
        return list(outlast_outage(lambda: read_history(client, name), warn)["releases"])
    except CommandError as error:
        raise CommandError(f"{error.message}\nSee 'swarmpy stack history {name}'.") from None


def _wait_for_nodes(client: Client, name: str) -> None:
    services = outlast_outage(lambda: list_stack_objects(client, name, "/services"), warn)
    wait_for_nodes(client, [service["ID"] for service in services])
