"""The wording of a deployment's steps, for `stack deploy` and for the log of a followed stack alike.

A step has the form in which the API reports it. The lines are not yet escaped for a terminal.
"""

from collections.abc import Iterator, Mapping
from typing import Any

from swarmpy.model import compose_terms

Step = dict[str, Any]
_PUSHED_LABEL_PATH = "TaskTemplate.ContainerSpec.Labels[io.swarmpy.image"
"""Never shown: the label follows the image, and an image that is only planned is not pushed yet."""
ACTION_LABELS = {"create": "Creating", "update": "Updating", "remove": "Removing"}


def location_prefix(locations: Mapping[str, str], item: Step) -> str:
    """Return `FILE:LINE: ` for the object of a step or an error, or ""."""
    location = locations.get(f"{item['kind']}/{item['name']}")
    return f"{location}: " if location else ""


def with_subject(step: Step, warning: str) -> str:
    """Return a warning in the terms of a Compose file, beginning with the step's object."""
    name = subject(step)
    warning = compose_terms.reworded(warning)
    if warning.startswith((f"{name}:", f"{name} ")):
        return warning
    return f"{name} {warning}" if step.get("action") == "leave" else f"{name}: {warning}"


def actions(steps: list[Step]) -> Iterator[str]:
    """Yield what is done. Values are left to --reveal, because this output tends to end up in logs."""
    for step in filter(is_change, steps):
        suffix = f" (id: {step['id']})" if (step["kind"], step["action"]) == ("service", "update") else ""
        yield f"{ACTION_LABELS[step['action']]} {subject(step)}{suffix}"
        for line in (*changed_keys(step), *step.get("notes", ())):
            yield f"    {line}"
    yield from notes_of_unchanged(steps)


def changed_keys(step: Step) -> Iterator[str]:
    """Yield the line that names the Compose keys that the step changes, if there are any."""
    if keys := [compose_terms.key_of(step["kind"], change["path"]) for change in changes(step)]:
        yield f"changed: {', '.join(dict.fromkeys(keys))}"


def notes_of_unchanged(steps: list[Step]) -> Iterator[str]:
    """Yield the notes on the objects that stay as they are."""
    for step in steps:
        if step["action"] == "keep":
            yield from (f"Note: {subject(step)}: {note}" for note in step.get("notes", ()))


def outcome(stack: str, steps: list[Step]) -> Iterator[str]:
    """Name the objects that still differ from the file, or say that there was nothing to do."""
    if differing := dict.fromkeys(subject(step) for step in steps if step.get("differs")):
        yield f"Stack {stack} still differs from the file: {', '.join(differing)}"
    elif not any(map(is_change, steps)):
        yield f"Stack {stack} is up to date"


def is_change(step: Step) -> bool:
    """Return whether the step creates, updates or removes its object."""
    return step["action"] in ACTION_LABELS


def changes(step: Step) -> list[dict[str, Any]]:
    """Return the changed fields that are worth showing."""
    return [change for change in step["changes"] if not change["path"].startswith(_PUSHED_LABEL_PATH)]


def subject(step: Step) -> str:
    """Return the kind and name of the step's object."""
    return f"{step['kind']} {step['name']}"
