"""The output of `stack deploy`: every change, and every difference from the file that remains."""

import json
from collections.abc import Iterable
from typing import Any

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, echo_lines
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError
from swarmpy.features.stacks.cli.warning_log import WarningLog
from swarmpy.model import step_report
from swarmpy.model.warning_keys import about

_ACTION_SYMBOLS = {"create": "+", "update": "~", "remove": "-"}
_TAKEN_OVER = ("container", "path", "port", "volume")
"""The kinds of steps that describe a Compose project being taken over, not an object of the stack."""
Step = dict[str, Any]


def location_prefix(stack: compose.Stack | None, item: Step) -> str:
    """Return `FILE:LINE: ` for the object of a step or an error, or ""."""
    return step_report.location_prefix(stack.locations if stack else {}, item)


def describe_error(stack: compose.Stack, error: ApiError) -> str:
    """Return the daemon's error about an object, prefixed with the object's `FILE:LINE`.

    An error about the whole stack may list several problems, so its lines are kept and indented.
    """
    text = indented(error.text) if error.details["kind"] == "stack" else escape_control(error.text)
    return location_prefix(stack, error.details) + text


def indented(message: str) -> str:
    """Indent every line after the first, so that none can be mistaken for a separate message."""
    return message.replace("\n", "\n  ")


def print_warnings(stack: compose.Stack | None, steps: list[Step], log: WarningLog) -> None:
    """Print the steps' warnings, including those on how an object still differs from the file."""
    for step in steps:
        for warning in step["warnings"]:
            text = f"{location_prefix(stack, step)}{escape_control(step_report.with_subject(step, warning))}"
            log.add(about(step["kind"], step["name"], warning), text)


def print_steps(steps: list[Step]) -> None:
    """Print what was done."""
    echo_lines(step_report.actions(steps))


def print_outcome(name: str, steps: list[Step]) -> None:
    """Name the objects that still differ from the file, or say that there was nothing to do."""
    echo_lines(step_report.outcome(name, steps))


def check_reveal(parsed: ParsedArgs) -> None:
    """Raise CommandError for --reveal in a command that would apply its changes."""
    if parsed.get_bool("reveal") and not parsed.get_bool("plan"):
        raise CommandError("--reveal shows the values in a plan: add --plan, or leave it out")


def print_plan(steps: list[Step], *, reveal: bool) -> None:
    """Print what would be done."""
    print_differences(steps, reveal=reveal)
    echo_lines(step_report.notes_of_unchanged(steps))
    own = (step for step in steps if step["kind"] not in _TAKEN_OVER)
    actions = [action for action, *_ in {(step["action"], step["name"], step["id"]) for step in own}]
    counts = ", ".join(f"{actions.count(action)} to {action}" for action in _ACTION_SYMBOLS)
    echo(f"Plan: {counts}, {actions.count('keep')} unchanged. Nothing was changed.")


def print_differences(steps: list[Step], *, reveal: bool) -> None:
    """Print the objects that change, with the names of the changed fields or, with `reveal`, their values."""
    for step in filter(step_report.is_change, steps):
        restarts = ""
        if (step["kind"], step["action"]) == ("service", "update") and "restarts" in step:
            count = step["restarts"]
            restarts = f" (restarts {count or 'no'} {'task' if count == 1 else 'tasks'})"
        echo(escape_control(f"{_ACTION_SYMBOLS[step['action']]} {step_report.subject(step)}{restarts}"))
        if reveal:
            _print_details(
                f"{item['path']}: {_value(item['old'])} -> {_value(item['new'])}"
                for item in step_report.changes(step)
            )
        else:
            _print_details(step_report.changed_keys(step))
        _print_details(step.get("notes", ()))


def _print_details(lines: Iterable[str]) -> None:
    for line in lines:
        echo(escape_control(f"    {line}"))


def _value(value: Any) -> str:
    return "(none)" if value is None else json.dumps(value, ensure_ascii=False)
