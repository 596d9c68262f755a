"""Merge rules for override files and `extends`, applied to normalised sections.

Mappings merge by key and lists are appended, except as listed below. Inputs are never modified.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable
from typing import Any

from swarmpy.compose.context import Context
from swarmpy.compose.readers import Section

KINDS = ("services", "networks", "volumes", "secrets", "configs")
_REPLACED = {("command",), ("entrypoint",), ("healthcheck", "test")}
_FREE_FORM = {"labels", "sysctls", "options", "driver_opts"}
_ZERO_COUNTS = {"replicas", "parallelism", "max_attempts", "retries"}
_DURATIONS = {
    "stop_grace_period",
    "interval",
    "timeout",
    "start_period",
    "start_interval",
    "delay",
    "monitor",
    "window",
}
_IDENTITY: dict[tuple[str, ...], Callable[[Section], Hashable]] = {
    ("ports",): lambda port: (
        port.get("published") or ("target", port["target"]),
        port.get("protocol") or "tcp",
    ),
    ("volumes",): lambda mount: mount["target"],
    ("devices",): lambda device: device["target"],
    ("secrets",): lambda reference: reference["source"],
    ("configs",): lambda reference: reference["source"],
}
"""Lists in which an entry replaces the earlier entries that have the same identity."""

Combine = Callable[[str, Any, Any], Any]


def _merge(base: Section, override: Section, combine: Combine) -> Section:
    """Merge by key, honouring `!reset` and `!override`. `combine` resolves keys that both sides have."""
    result = base.clone()
    result.tags = dict(override.tags)
    for key in override.tags:
        result.pop(key, None)
    for key, value in override.items():
        result[key] = combine(key, result[key], value) if key in result else value
        result.locations[key] = override.at(key)
    return result


def _merge_list(base: list[Any], override: list[Any], path: tuple[str, ...]) -> list[Any]:
    if path not in _IDENTITY:
        return base + override

    def identity(entry: Any) -> Hashable:
        return entry if isinstance(entry, str) else _IDENTITY[path](entry)

    replaced = set(map(identity, override))
    return [entry for entry in base if identity(entry) not in replaced] + override


def _replaces(path: tuple[str, ...], base: Any, override: Any) -> bool:
    if path == ("logging",):
        return len({base.get("driver"), override.get("driver")} - {None, ""}) == 2
    return path in _REPLACED or (len(path) == 2 and path[0] == "ulimits")


def _is_skipped(path: tuple[str, ...], value: Any, context: Context) -> bool:
    """Whether Docker takes this value of an override file for unset."""
    if isinstance(value, Section):
        return False
    if path[0] == "environment":
        return not value and not context.variables.get(path[-1])
    if path == ("privileged",):
        return False  # Docker ignores the key, and `false` must withdraw the privilege
    if path[0] == "depends_on" or _FREE_FORM.intersection(path[-2:-1]) or path[-1] in _ZERO_COUNTS:
        return False
    return not value or (path[-1] in _DURATIONS and re.fullmatch(r"[0.a-z]+", value) is not None)


def merge_service(base: Section, override: Section, context: Context, *, extends: bool = False) -> Section:
    """Merge two definitions of a service. Between files, as in Docker, empty values override nothing."""

    def section(old: Section, new: Section, parent: tuple[str, ...]) -> Section:
        def combine(key: str, first: Any, second: Any) -> Any:
            path = (*parent, key)
            if not extends and _is_skipped(path, second, context):
                if first and (path in _REPLACED or not isinstance(first, list)):
                    context.warn(
                        new.at(key),
                        f"an empty, zero or false {'.'.join(path)} does not override an earlier file, as in "
                        "`docker stack deploy`; tag it with !override",
                    )
                return first
            if _replaces(path, first, second) or (not extends and path[::2] == ("networks", "aliases")):
                return second
            if isinstance(first, Section):
                return section(first, second, path)
            return _merge_list(first, second, path) if isinstance(first, list) else second

        return _merge(old, new, combine)

    return section(base, override, ())


def _override_service(base: Section, override: Section, context: Context) -> Section:
    tagged = {"env_file", "environment"} & {*override.tags} or getattr(
        override.get("environment"), "tags", None
    )
    if override.get("env_file") and "environment" in base and not tagged:
        # In Docker, a later file's env_file wins over an earlier file's environment.
        base = base.clone()
        earlier = base["environment"]
        base["env_file"] = [*base.get("env_file", []), Section(base.where, values=earlier)]
        shared = {key: earlier[key] for key in override.get("environment", ()) if key in earlier}
        base["environment"] = Section(earlier.where, **shared)
    result = merge_service(base, override, context)
    if base.get("volumes") and "volumes" not in override.tags:
        # Docker sorts merged mounts. A different order would restart tasks when the other tool deploys.
        result["volumes"] = sorted(
            result["volumes"], key=lambda item: item if isinstance(item, str) else item["target"]
        )
    return result


def merge_files(base: Section, override: Section, context: Context) -> Section:
    """Apply an override file. Services merge; a network, volume, secret or config is replaced whole."""

    def combine(kind: str, first: Any, second: Any) -> Any:
        if kind == "services":
            return _merge(first, second, lambda _, old, new: _override_service(old, new, context))
        return _merge(first, second, lambda _, _old, new: new) if kind in KINDS else second

    return _merge(base, override, combine)
