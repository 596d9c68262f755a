"""Merge rules for override files and `extends`, applied to normalised sections.

Mappings merge by key and lists are appended, except as listed below. Inputs are never modified.
"""

import posixpath
import re
from collections.abc import Callable, Hashable, Iterator
from typing import Any

from swarmpy.compose.context import Context
from swarmpy.compose.readers import Section

KINDS = ("services", "networks", "volumes", "secrets", "configs")
_REPLACED = {("command",), ("entrypoint",), ("healthcheck", "test")}
_FREE_FORM = {"labels", "sysctls", "options", "driver_opts"}
_ZERO_COUNTS = {"replicas", "parallelism", "max_attempts", "retries", "scale"}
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
_IN_COMPOSE = _IDENTITY | {
    ("ports",): lambda port: (
        port.get("host_ip"),
        port.get("published"),
        port["target"],
        port.get("protocol") or "tcp",
    ),
    ("volumes",): lambda mount: posixpath.normpath(mount["target"]),
    ("secrets",): lambda item: posixpath.join("/run/secrets", item.get("target") or item["source"]),
    ("configs",): lambda item: posixpath.join("/", item.get("target") or item["source"]),
}
"""The identities that Compose uses."""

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


def _merge_list(base: list[Any], override: list[Any], path: tuple[str, ...], context: Context) -> list[Any]:
    if path not in _IDENTITY:
        return base + override

    def identities(entry: Any) -> list[Hashable]:
        return [entry if isinstance(entry, str) else table[path](entry) for table in (_IDENTITY, _IN_COMPOSE)]

    by_docker = {identities(entry)[0]: entry for entry in override}
    by_compose = {identities(entry)[1] for entry in override}
    kept = []
    for entry in base:
        docker, compose = identities(entry)
        if docker in by_docker and compose not in by_compose:
            context.warn(
                by_docker[docker].where,
                f"this entry of {path[0]} replaces the one at {entry.where}, as in `docker stack deploy`; "
                "Compose keeps both",
            )
        if docker not in by_docker and compose not in by_compose:
            kept.append(entry)
    return kept + override


def _replaces(path: tuple[str, ...], base: Any, override: Any) -> bool:
    if path == ("logging",):
        return len({base.get("driver"), override.get("driver")} - {None, ""}) == 2
    return path in _REPLACED or (len(path) == 2 and path[0] == "ulimits")


def _is_skipped(path: tuple[str, ...], value: Any, context: Context) -> bool:
    """Whether Docker takes this value of an override file for unset."""
    if isinstance(value, Section) or context.env_syntax.merges_as_compose:
        return False
    if path[0] == "environment":
        return not value and not context.variables.get(path[-1])
    if path == ("privileged",):
        return False  # Docker ignores the key, and `false` must withdraw the privilege
    if path[0] == "depends_on" or _FREE_FORM.intersection(path[-2:-1]) or path[-1] in _ZERO_COUNTS:
        return False
    return not value or (path[-1] in _DURATIONS and re.fullmatch(r"[0.a-z]+", value) is not None)


def merge_service(base: Section, override: Section, context: Context, *, extends: bool = False) -> Section:
    """Merge two definitions of a service. With Docker's reading, a later file's empty values are skipped."""

    def section(old: Section, new: Section, parent: tuple[str, ...]) -> Section:
        def combine(key: str, first: Any, second: Any) -> Any:
            path = (*parent, key)
            if not extends and _is_skipped(path, second, context):
                is_lost = first != second if path[0] == "environment" else first
                if is_lost and (path in _REPLACED or not isinstance(first, list)):
                    context.warn(
                        new.at(key),
                        f"an empty, zero or false {'.'.join(path)} does not override an earlier file, as in "
                        "`docker stack deploy`; tag it with !override",
                    )
                return first
            if not extends and path[::2] == ("networks", "aliases"):
                if lost := [alias for alias in first if alias not in second]:
                    context.warn(
                        new.at(key),
                        f"these aliases replace {', '.join(lost)}, as in `docker stack deploy`; Compose "
                        "keeps both. Repeat them here, or tag the list with !override",
                    )
                return second
            if _replaces(path, first, second):
                return second
            if isinstance(first, Section):
                return section(first, second, path)
            return _merge_list(first, second, path, context) if isinstance(first, list) else second

        return _merge(old, new, combine)

    return section(base, override, ())


def _override_service(base: Section, override: Section, context: Context) -> Section:
    tagged = {"env_file", "environment"} & {*override.tags} or getattr(
        override.get("environment"), "tags", None
    )
    is_as_docker = not tagged and not context.env_syntax.merges_as_compose
    if override.get("env_file") and "environment" in base and is_as_docker:
        # In Docker, a later file's env_file wins over an earlier file's environment.
        base = base.clone()
        earlier = base["environment"]
        base["env_file"] = [*base.get("env_file", []), Section(override.at("env_file"), values=earlier)]
        shared = {key: earlier[key] for key in override.get("environment", ()) if key in earlier}
        base["environment"] = Section(earlier.where, **shared)
    result = merge_service(base, override, context)
    if base.get("volumes") and "volumes" not in override.tags:
        # Docker sorts merged mounts. A different order would restart tasks when the other tool deploys.
        result["volumes"] = sorted(
            result["volumes"], key=lambda item: item if isinstance(item, str) else item["target"]
        )
    return result


def _replace_definition(path: str, base: Section, override: Section, context: Context) -> Section:
    """Replace a network, volume, secret or config, and warn of the settings that Compose would keep."""
    if lost := list(_lost_keys(base, override)):
        context.warn(
            override.where,
            f"{path} replaces its definition at {base.where}, as in `docker stack deploy`, and loses "
            f"{', '.join(lost)}; Compose keeps them. Repeat them here, or tag the definition with !override",
        )
    return override


def _lost_keys(base: Section, override: Section) -> Iterator[str]:
    for key, value in base.items():
        if key in override.tags or value is False:
            continue
        other = override.get(key, Section())
        if isinstance(value, Section) and value and isinstance(other, Section):
            yield from (f"{key}.{inner}" for inner in _lost_keys(value, other))
        elif key not in override or (isinstance(value, list) and value != override[key]):
            yield key


def _merge_deeply(base: Section, override: Section) -> Section:
    return _merge(
        base,
        override,
        lambda _, old, new: _merge_deeply(old, new) if type(old) is type(new) is Section else new,
    )


def merge_files(base: Section, override: Section, context: Context) -> Section:
    """Apply an override file. Services merge; a network, volume, secret or config is replaced whole."""

    def combine(kind: str, first: Any, second: Any) -> Any:
        if kind not in KINDS:
            return second
        if kind == "services":
            return _merge(first, second, lambda _, old, new: _override_service(old, new, context))
        return _merge(
            first, second, lambda key, old, new: _replace_definition(f"{kind}.{key}", old, new, context)
        )

    return _merge(base, override, combine)


def merge_included(kind: str, included: Section, own: Section, context: Context) -> Section:
    """Merge a file's definition onto the one that it includes, by Compose's rules."""
    if kind == "services":
        return merge_service(included, own, context, extends=True)
    return _merge_deeply(included, own)
