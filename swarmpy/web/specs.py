"""The parts of a service's spec that the dashboard shows.

Settings are on an allow-list. The values of environment variables and of driver options, which often contain
credentials, are not on it.
"""

import hashlib
import json
import secrets
import shlex
from collections.abc import Callable
from typing import Any

from swarmpy.model.dotted import dig
from swarmpy.web.upstream import Json

_CONTAINER = "TaskTemplate.ContainerSpec"
_SALT = secrets.token_bytes(16)
"""Salts the hash in `revision`, so that a viewer cannot use it to test guesses of hidden values."""


def _each(show: Callable[[Any], str]) -> Callable[[Any], list[str]]:
    return lambda items: [show(item) for item in items]


def _one(show: Callable[[Any], str] = str) -> Callable[[Any], list[str]]:
    return lambda value: [show(value)]


def _labels(labels: Json) -> list[str]:
    return [f"{key}={value}" for key, value in sorted(labels.items())]


def _mount(mount: Json) -> str:
    source = f"{mount.get('Type') or 'volume'} {mount.get('Source') or ''}".strip()
    return f"{source} → {mount.get('Target', '')}{' (read-only)' if mount.get('ReadOnly') else ''}"


def _port(port: Json) -> str:
    target = f"{port.get('TargetPort')}/{port.get('Protocol') or 'tcp'}"
    return f"{port.get('PublishedPort') or 'any'} → {target} ({port.get('PublishMode') or 'ingress'})"


def _resources(resources: Json) -> list[str]:
    cpus = resources.get("NanoCPUs")
    memory = resources.get("MemoryBytes")
    return [*([f"{cpus / 1e9:g} CPU"] if cpus else []), *([f"{memory / 2**20:g} MiB"] if memory else [])]


def _policy(policy: Json) -> list[str]:
    """Show an update or restart policy, whose durations are in ns."""
    durations = ("Delay", "Monitor", "Window")
    return [
        f"{key}: {value / 1e9:g} s" if key in durations else f"{key}: {value}"
        for key, value in policy.items()
        if value
    ]


_SETTINGS: dict[str, tuple[str, Callable[[Any], list[str]]]] = {
    "Image": (f"{_CONTAINER}.Image", _one()),
    "Replicas": ("Mode.Replicated.Replicas", _one()),
    "Entrypoint": (f"{_CONTAINER}.Command", _one(shlex.join)),
    "Command": (f"{_CONTAINER}.Args", _one(shlex.join)),
    "User": (f"{_CONTAINER}.User", _one()),
    "Environment": (f"{_CONTAINER}.Env", _each(lambda entry: entry.partition("=")[0])),
    "Ports": ("EndpointSpec.Ports", _each(_port)),
    "Mounts": (f"{_CONTAINER}.Mounts", _each(_mount)),
    "Secrets": (f"{_CONTAINER}.Secrets", _each(lambda file: file.get("SecretName", ""))),
    "Configs": (f"{_CONTAINER}.Configs", _each(lambda file: file.get("ConfigName", ""))),
    "Constraints": ("TaskTemplate.Placement.Constraints", _each(str)),
    "Reservations": ("TaskTemplate.Resources.Reservations", _resources),
    "Limits": ("TaskTemplate.Resources.Limits", _resources),
    "Restart policy": ("TaskTemplate.RestartPolicy", _policy),
    "Update policy": ("UpdateConfig", _policy),
    "Forced restarts": ("TaskTemplate.ForceUpdate", _one()),
    "Labels": ("Labels", _labels),
    "Container labels": (f"{_CONTAINER}.Labels", _labels),
}
"""By title: the path in the spec, and a function that turns the value into lines."""


def _lines(spec: Json, title: str) -> list[str]:
    path, show = _SETTINGS[title]
    value = dig(spec, path)
    return show(value) if value or (value == 0 and title == "Replicas") else []


def settings(spec: Json) -> list[Json]:
    """Return the `title` and `lines` of each setting that the spec has."""
    return [{"title": title, "lines": lines} for title in _SETTINGS if (lines := _lines(spec, title))]


def differences(old: Json, new: Json) -> list[Json]:
    """Return the `title` and the `old` and `new` lines of each setting that differs.

    The lines are equal or empty if the difference is in something that is not shown.
    """
    found: list[Json] = [
        {"title": title, "old": _lines(old, title), "new": _lines(new, title)}
        for title, (path, _) in _SETTINGS.items()
        if _leaves(dig(old, path)) != _leaves(dig(new, path))
    ]
    known = tuple(f".{path}." for path, _ in _SETTINGS.values())
    before = _leaves(old)
    after = _leaves(new)
    if any(before.get(path) != after.get(path) for path in before | after if not path.startswith(known)):
        found.append({"title": "Other settings", "old": [], "new": []})
    return found


def _leaves(value: Any, path: str = ".") -> Json:
    """Flatten nested objects to their values by path.

    Empty values are dropped, because some clients send them and others omit them.
    """
    if not isinstance(value, dict):
        return {path: value} if value else {}
    return {at: leaf for key, item in value.items() for at, leaf in _leaves(item, f"{path}{key}.").items()}


def revision(service: Json) -> str:
    """Return a value that changes whenever a rollback would have a different effect."""
    specs = [service["Spec"], service.get("PreviousSpec")]
    return hashlib.sha256(_SALT + json.dumps(specs, sort_keys=True).encode()).hexdigest()
