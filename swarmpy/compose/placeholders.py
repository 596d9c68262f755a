"""Keeps `{{` as text in a spec, except in Swarm's own placeholders such as `{{.Task.Slot}}`.

A node expands every variable, hostname and mount as a Go template, so other programs' templates are escaped.
"""

import re
from collections.abc import Callable, Iterator
from typing import Any

from swarmpy.compose.reading import Json, container_of
lazy from swarmpy.gotemplate.checker import check_fields
lazy from swarmpy.gotemplate.errors import TemplateError
lazy from swarmpy.gotemplate.parser import parse
lazy from swarmpy.gotemplate.spec_functions import SPEC_FUNCTIONS

FIELDS: dict[str, Any] = {
    "Service": {"ID": "", "Name": "", "Labels": None},
    "Node": {"ID": "", "Hostname": "", "Platform": {"OS": "", "Architecture": ""}},
    "Task": {"ID": "", "Name": "", "Slot": ""},
}
"""The data that a node gives to templates."""
_EXPANDED = ("Env", "Hostname", "Mounts")
_ACTION = re.compile(r"""\{\{(?!\{)\s*+(?:"\{[^"]*+"|`\{[^`]*+`)?(?:(?!\{\{|\}\}).)*+\}\}""", re.DOTALL)
_FIELD = re.compile(r"(?<![\w)])\.(?:Service|Node|Task)\b")
_ESCAPE = re.compile(r"\{\{\s*[\"`]\{")
"""How Swarm's users write literal braces."""
_BRACES = re.compile(r"\{{2,}")


def _is_for_swarm(text: str) -> bool:
    """Return whether `text` is a valid template that takes something from Swarm, or escapes braces for it."""
    if not (_ESCAPE.search(text) or any(map(_FIELD.search, _ACTION.findall(text)))):
        return False
    try:
        check_fields(parse(text, SPEC_FUNCTIONS), FIELDS)
    except TemplateError:
        return False
    return True


def _literal(text: str) -> str:
    return _BRACES.sub(r'{{"\g<0>"}}', text)


def escaped(text: str) -> str:
    """Return the template that expands to `text`, with only Swarm's placeholders filled in."""
    if "{{" not in text or _is_for_swarm(text):
        return text
    parts: list[str] = []
    position = 0
    for action in _ACTION.finditer(text):
        if _is_for_swarm(action[0]):
            before = _literal(text[position : action.start()])
            if before.endswith("{"):
                before = before[:-1] + '{{"{"}}'
            parts += (before, action[0])
            position = action.end()
    return "".join([*parts, _literal(text[position:])])


def has_misspelling(text: str) -> bool:
    """Return whether `text` has something that stays text, although it begins like a placeholder."""
    return any(_FIELD.search(action) and not _is_for_swarm(action) for action in _ACTION.findall(text))


def texts_of(spec: Json) -> set[str]:
    """Return the strings with `{{` that a node expands for a service."""
    container = container_of(spec)
    return {text for text in _strings([container.get(key) for key in _EXPANDED]) if "{{" in text}


def _strings(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _strings(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _strings(item)


def rewrite(spec: dict[str, Any], change: Callable[[str], str]) -> None:
    """Apply `change` to each string that a node expands."""

    def changed(value: Any) -> Any:
        if isinstance(value, dict):
            return {key: changed(item) for key, item in value.items()}
        if isinstance(value, list):
            return list(map(changed, value))
        return change(value) if isinstance(value, str) else value

    container = spec["TaskTemplate"]["ContainerSpec"]
    container.update({key: changed(container[key]) for key in _EXPANDED if key in container})
