"""Compose's `post_start` and `pre_stop`: commands that run in a task's container, as container labels.

Each label is a JSON list of hooks. They are read from the spec only, because an image can bring any label.
"""

import json
from collections.abc import Mapping
from typing import Any, NamedTuple

from swarmpy.model.labels.registry import LabelError

POST_START, PRE_STOP = LABELS = ("io.swarmpy.post-start", "io.swarmpy.pre-stop")
MAX_HOOKS = 64
PRE_STOP_TIMEOUT = 300.0
"""Seconds for all of a task's `pre_stop` hooks, unless its grace period is longer."""


class Hook(NamedTuple):
    """A command. Empty fields have the container's values."""

    command: tuple[str, ...]
    user: str = ""
    privileged: bool = False
    working_dir: str = ""
    environment: tuple[str, ...] = ()
    """Each as NAME=VALUE."""


_TYPES = {"command": list, "user": str, "privileged": bool, "working_dir": str, "environment": dict}


def parse(text: str) -> tuple[Hook, ...]:
    """Parse the value of either label. Raises ValueError."""
    try:
        items = json.loads(text)
    except ValueError, RecursionError:
        items = None
    if not isinstance(items, list) or len(items) > MAX_HOOKS:
        raise ValueError(f'use a list of up to {MAX_HOOKS} hooks, such as [{{"command": ["ls"]}}]')
    return tuple(map(_hook, items))


def _hook(item: Any) -> Hook:
    if not isinstance(item, dict) or any(type(value) is not _TYPES.get(key) for key, value in item.items()):
        raise ValueError(f"a hook has an unknown field or a value of the wrong type: use {', '.join(_TYPES)}")
    command = item.get("command", ())
    variables = item.get("environment", {})
    user = item.get("user", "")
    directory = item.get("working_dir", "")
    if not command:
        raise ValueError("a hook has no `command`: add it")
    texts = (*command, *variables, *variables.values(), user, directory)
    if not all(isinstance(text, str) and "\0" not in text for text in texts):
        raise ValueError("a hook's words and variables must be strings without NUL bytes")
    if directory and not directory.startswith("/"):
        raise ValueError("a hook's `working_dir` is relative: use an absolute path")
    if any(not name or "=" in name for name in variables):
        raise ValueError("a hook has a variable without a valid name: write NAME=VALUE")
    environment = tuple(f"{name}={value}" for name, value in variables.items())
    return Hook(tuple(command), user, item.get("privileged", False), directory, environment)


def check(labels: Mapping[str, str]) -> None:
    """Validate a container spec's labels. Raises LabelError, without the value: it may have a password."""
    for label in LABELS:
        try:
            parse(labels.get(label, "[]"))
        except ValueError as error:
            raise LabelError(label, f"invalid label {label}: {error}") from None


def hooks_of(labels: Mapping[str, str], label: str) -> tuple[Hook, ...]:
    """Return the hooks of one label. An invalid value, which an older version may have stored, has none."""
    try:
        return parse(labels[label]) if label in labels else ()
    except ValueError:
        return ()


def pre_stop_timeout(labels: Mapping[str, str], grace: float) -> float:
    """Return the seconds that the `pre_stop` hooks may take before the grace period begins."""
    return max(PRE_STOP_TIMEOUT, grace) if PRE_STOP in labels else 0.0
