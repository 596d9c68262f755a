"""The output of `stack deploy`: every change, and every difference from the file that remains."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Any

from swarmpy import compose
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo
from swarmpy.features.stacks.cli.built_images import PUSHED_LABEL
from swarmpy.features.stacks.cli.warning_log import WarningLog
from swarmpy.model.warning_keys import about

PUSHED_LABEL_PATH = f"TaskTemplate.ContainerSpec.Labels[{PUSHED_LABEL}"
"""Never shown: the label follows the image, and an image that is only planned is not pushed yet."""
_ACTION_LABELS = {"create": "Creating", "update": "Updating", "remove": "Removing"}
_ACTION_SYMBOLS = {"create": "+", "update": "~", "remove": "-"}
Step = dict[str, Any]


def location_prefix(stack: compose.Stack | None, item: Step) -> str:
    """Return `FILE:LINE: ` for the object of a step or an error, or ""."""
    location = stack.locations.get(f"{item['kind']}/{item['name']}") if stack else None
    return f"{location}: " if location else ""


def print_warnings(stack: compose.Stack | None, steps: list[Step], log: WarningLog) -> None:
    """Print the steps' warnings, which include the differences that remain."""
    for step in steps:
        for warning in step["warnings"]:
            text = f"{location_prefix(stack, step)}{escape_control(_with_subject(step, warning))}"
            log.add(about(step["kind"], step["name"], warning), text)


def print_steps(steps: list[Step]) -> None:
    """Print what was done. Values are left to --plan, because this output tends to end up in logs."""
    for step in filter(_is_change, steps):
        suffix = f" (id: {step['id']})" if (step["kind"], step["action"]) == ("service", "update") else ""
        echo(escape_control(f"{_ACTION_LABELS[step['action']]} {_subject(step)}{suffix}"))
        if paths := [change["path"] for change in _changes(step)]:
            _print_details([f"changed: {', '.join(paths)}"])
        _print_details(step.get("notes", ()))
    _print_notes_of_unchanged(steps)


def print_outcome(name: str, steps: list[Step]) -> None:
    """Name the objects that still differ from the file, or say that there was nothing to do."""
    if differing := dict.fromkeys(_subject(step) for step in steps if step.get("differs")):
        echo(escape_control(f"Stack {name} still differs from the file: {', '.join(differing)}"))
    elif not any(map(_is_change, steps)):
        echo(f"Stack {name} is up to date")


def print_plan(steps: list[Step]) -> None:
    """Print what would be done, with old and new values."""
    print_differences(steps)
    _print_notes_of_unchanged(steps)
    actions = [action for action, *_ in {(step["action"], step["name"], step["id"]) for step in steps}]
    counts = ", ".join(f"{actions.count(action)} to {action}" for action in _ACTION_SYMBOLS)
    echo(f"Plan: {counts}, {actions.count('keep')} unchanged. Nothing was changed.")


def print_differences(steps: list[Step]) -> None:
    """Print the objects that change, with old and new values."""
    for step in filter(_is_change, steps):
        restarts = ""
        if (step["kind"], step["action"]) == ("service", "update") and "restarts" in step:
            count = step["restarts"]
            restarts = f" (restarts {count or 'no'} {'task' if count == 1 else 'tasks'})"
        echo(escape_control(f"{_ACTION_SYMBOLS[step['action']]} {_subject(step)}{restarts}"))
        _print_details(
            f"{item['path']}: {_value(item['old'])} -> {_value(item['new'])}" for item in _changes(step)
        )
        _print_details(step.get("notes", ()))


def _print_notes_of_unchanged(steps: list[Step]) -> None:
    for step in steps:
        for note in step.get("notes", ()) if step["action"] == "keep" else ():
            echo(escape_control(f"Note: {_subject(step)}: {note}"))


def _print_details(lines: Iterable[str]) -> None:
    for line in lines:
        echo(escape_control(f"    {line}"))


def _is_change(step: Step) -> bool:
    return step["action"] in _ACTION_LABELS


def _changes(step: Step) -> list[Step]:
    return [change for change in step["changes"] if not change["path"].startswith(PUSHED_LABEL_PATH)]


def _subject(step: Step) -> str:
    return f"{step['kind']} {step['name']}"


def _with_subject(step: Step, warning: str) -> str:
    """Begin a warning with the step's object, unless it does already."""
    subject = _subject(step)
    if warning.startswith((f"{subject}:", f"{subject} ")):
        return warning
    return f"{subject} {warning}" if step.get("action") == "leave" else f"{subject}: {warning}"


def _value(value: Any) -> str:
    return "(none)" if value is None else json.dumps(value, ensure_ascii=False)
