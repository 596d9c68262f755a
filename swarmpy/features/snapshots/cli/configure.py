"""Handler for `swarmpy snapshot configure`."""

from typing import Any

from swarmpy.cli.format.human import go_duration, time_ago
from swarmpy.cli.format.output import align_columns, echo, echo_lines, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.snapshots.cli.repository import read_repository
from swarmpy.model.labels.cron import parse_timezone
from swarmpy.model.restic import BUILT_IN, MAX_VERIFY_WEEKS, format_keep, parse_keep

SETTINGS = "/swarmpy/v1/snapshot-settings"
TIMEOUT = 900.0
"""Seconds for creating and testing a repository, or for listing it."""


def configure(parsed: ParsedArgs) -> int:
    """Change the settings that were given, and print all of them."""
    client = Client(parsed.host, timeout=TIMEOUT)
    if parsed.get_bool("disable"):
        return _disable(client, parsed)
    if not (update := _read_update(parsed)):
        settings = client.get(SETTINGS)["settings"]
        echo_lines(
            _describe(settings)
            if settings
            else ["Snapshots are turned off: give --repo built-in, or a repository."]
        )
        return 0
    if update.keys() & {"repository", "resume", "test"} and parsed.get_str("repo") != BUILT_IN:
        warn("Testing the repository from every node")
    reply = client.call("POST", SETTINGS, update | {"force": parsed.get_bool("force")})
    if reply["created"]:
        echo("Created the repository. Keep its password outside the cluster: a restore needs it.")
    if reply["tested"]:
        echo(f"The repository works from {', '.join(reply['tested'])}.")
    for item in reply["failed"]:
        warn(f"Warning: snapshots will lack the volumes of node {item['node']}: {item['error']}")
    echo_lines(_describe(reply["settings"]))
    return 0


def password(parsed: ParsedArgs) -> int:
    """Print the built-in repository's password."""
    echo(Client(parsed.host).call("POST", "/swarmpy/v1/snapshot-password")["password"])
    return 0


def _read_update(parsed: ParsedArgs) -> dict[str, Any]:
    update: dict[str, Any] = {name: True for name in ("resume", "test") if parsed.get_bool(name)}
    if repository := read_repository(parsed, parsed.get_str("repo") if parsed.has("repo") else None):
        update["repository"] = repository
    if parsed.has("schedule"):
        if not (schedule := parsed.get_str("schedule").strip()):  # an unset shell variable
            raise CommandError(
                '--schedule is empty: give a schedule, or "none" for snapshots on request only'
            )
        update["schedule"] = "" if schedule == "none" else schedule
    for flag, field, parse in (
        ("keep", "keep", _parse_policy),
        ("schedule-timezone", "timezone", parse_timezone),
        ("verify-weeks", "verify_weeks", _parse_weeks),
    ):
        try:
            if parsed.has(flag):
                update[field] = parse(parsed.get_str(flag))
        except ValueError as error:
            raise CommandError(f"invalid --{flag}: {error}") from None
    for flag in filter(parsed.has, ("exclude", "include")):
        patterns = [name for item in parsed.get_list(flag) for name in item.split(",")]
        update[flag] = [] if patterns == ["none"] else patterns
    for flag in filter(parsed.has, ("freeze-timeout", "command-timeout")):
        update[flag.replace("-", "_")] = parsed.values[flag] or -1  # 0 would mean the default
    return update


def _parse_policy(text: str) -> dict[str, int]:
    return {} if text == "all" else parse_keep(text)


def _parse_weeks(text: str) -> int:
    if text == "none":
        return -1
    if not text.isdecimal() or not 1 <= int(text) <= MAX_VERIFY_WEEKS:
        raise ValueError(f'use a number from 1 to {MAX_VERIFY_WEEKS}, or "none"')
    return int(text)


def _disable(client: Client, parsed: ParsedArgs) -> int:
    if others := sorted(parsed.given - {"disable", "host"}):
        raise CommandError(f"--disable cannot be combined with --{others[0]}")
    for item in client.call("DELETE", SETTINGS)["failed"]:
        warn(f"Warning: node {item['node']} may still have local copies of volumes: {item['error']}")
    echo("Snapshots are turned off. A configured repository is kept, and the built-in one for 7 days.")
    return 0


def _describe(settings: dict[str, Any]) -> list[str]:
    schedule = f"{settings['schedule']} ({settings['timezone']})" if settings["schedule"] else "none"
    last = time_ago(settings["last_complete_at"]) if settings["last_complete_at"] else "never"
    following = (settings["next_at"] or "")[:16].replace("T", " ") + " UTC" if settings["next_at"] else "none"
    weeks = settings.get("verify_weeks", -1)
    rows = [
        ["Repository:", settings["location"]],
        ["Schedule:", schedule],
        ["Keep:", format_keep(settings["keep"]) or "all"],
        ["Exclude:", ", ".join(settings["exclude"]) or "none"],
        ["Include:", ", ".join(settings.get("include", ())) or "none"],
        ["Freeze timeout:", go_duration(settings["freeze_timeout"])],
        ["Command timeout:", go_duration(settings["command_timeout"])],
        ["Verify:", f"1/{weeks} of the data each week" if weeks > 0 else "on request only"],
        ["Last complete:", last + (" (overdue)" if settings["overdue"] else "")],
        ["Next:", "suspended since the restore: use --resume" if settings["suspended"] else following],
    ]
    return align_columns(rows)
