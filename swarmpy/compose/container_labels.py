"""Service keys that become container labels: the hooks, and the Engine's options such as `pid`."""

import json
from typing import Any

from swarmpy.compose import keys, namespaces, shortforms
from swarmpy.compose.errors import ComposeError
from swarmpy.compose.readers import Reader, Section, boolean, lenient, pairs, parsed, sequence, size, string
from swarmpy.compose.scope import omit_empty
from swarmpy.model.labels import lifecycle_hooks
from swarmpy.model.labels.engine_options import OPTIONS, Option

_HOOKS = {"post_start": lifecycle_hooks.POST_START, "pre_stop": lifecycle_hooks.PRE_STOP}
_DEFAULTS = {
    "ipc": ("private", "shareable"),
    "runtime": ("runc",),
    "cpu_shares": ("0",),
}
"""By key, the values that only ask for the default behaviour, and so need no label."""


def _option(option: Option) -> Reader:
    def parse(text: str) -> str:
        if text in ("", *_DEFAULTS.get(option.key, ())):
            return ""
        if not (option.accepts(text) or (option.key in namespaces.KEYS and namespaces.names_another(text))):
            raise ValueError(text)
        return text

    return lenient(parsed(parse, option.advice))


_HOOK_FIELDS = {
    "command": shortforms.command,
    "user": string,
    "privileged": boolean,
    "working_dir": string,
    "environment": pairs(None),
}
FIELDS: dict[str, Reader] = {
    **{key: sequence(keys.record(f"services.{key}", _HOOK_FIELDS, "command")) for key in _HOOKS},
    **{option.key: _option(option) for option in OPTIONS},
    "mem_reservation": size,  # its label has bytes
}


def labels(service: Section) -> dict[str, str]:
    """Return the labels that the service's keys stand for. Raises ComposeError."""
    texts = {option: str(service.get(option.key) or "") for option in OPTIONS}
    found = {option.label: text for option, text in texts.items() if option.accepts(text)}
    for key, label in _HOOKS.items():
        if not service.get(key):
            continue
        found[label] = json.dumps(list(map(_hook, service[key])), separators=(",", ":"), sort_keys=True)
        try:
            lifecycle_hooks.parse(found[label])
        except ValueError as error:
            raise ComposeError(service.at(key), f"invalid {key}: {error}") from None
    return found


def _hook(hook: Section) -> dict[str, Any]:
    """Return a hook as its label stores it. As in Compose, a variable without a value is not set."""
    values = {name: value for name, value in hook.get("environment", {}).items() if value is not None}
    return omit_empty(**hook | {"environment": values})
