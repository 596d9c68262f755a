"""Merge rules for override files and `extends`, applied to normalised sections.

Mappings merge by key and lists are appended, except as listed below. Inputs are never modified. These are
Compose's rules. Docker's rules apply only where a deployed stack already depends on them; see `reading`.
"""

import posixpath
import re
from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any

from swarmpy.compose.command_lines import CommandLine
from swarmpy.compose.context import Context
from swarmpy.compose.readers import Section
from swarmpy.compose.reading import kept_warning
from swarmpy.compose.scope import NAME_KEY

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
_Path = tuple[str, ...]
_IDENTITY: dict[_Path, Callable[[Section], Hashable]] = {
    ("ports",): lambda port: (
        port.get("host_ip"),
        port.get("published"),
        port["target"],
        port.get("protocol") or "tcp",
    ),
    ("volumes",): lambda mount: posixpath.normpath(mount["target"]),
    ("devices",): lambda device: device["target"],
    ("secrets",): lambda item: posixpath.join("/run/secrets", item.get("target") or item["source"]),
    ("configs",): lambda item: posixpath.join("/", item.get("target") or item["source"]),
}
"""Lists in which an entry replaces the earlier entries that have the same identity."""
_DOCKER_IDENTITY: dict[_Path, Callable[[Section], Hashable]] = {
    ("ports",): lambda port: (port.get("published") or (port["target"],), port.get("protocol") or "tcp"),
    ("secrets",): lambda reference: reference["source"],
    ("configs",): lambda reference: reference["source"],
}
"""What else makes two entries the same in Docker's reading."""

Owner = tuple[str, str | None]
"""The key of the service that gets the result of a merge, and its `x-swarmpy-name`."""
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


def _without(base: list[Any], override: list[Any], identity: Callable[[Section], Hashable]) -> list[Any]:
    """Return the entries of `base` that `override` does not replace. An entry with an unresolved variable is
    still a string, and is compared as one.
    """

    def key(entry: Any) -> Hashable:
        return entry if isinstance(entry, str) else identity(entry)

    replaced = set(map(key, override))
    return [entry for entry in base if key(entry) not in replaced]


def _is_empty_to_docker(path: _Path, value: Any) -> bool:
    """Whether Docker takes this value of an override file for unset."""
    if isinstance(value, CommandLine):
        return value.as_docker() == []
    if isinstance(value, Section) or path == ("privileged",):  # `false` must withdraw the privilege
        return False
    if path[0] == "depends_on" or _FREE_FORM.intersection(path[-2:-1]) or path[-1] in _ZERO_COUNTS:
        return False
    return not value or (path[-1] in _DURATIONS and re.fullmatch(r"[0.a-z]+", value) is not None)


@dataclass(frozen=True)
class _ServiceMerge:
    """One way to merge two definitions of a service."""

    context: Context
    extends: bool
    as_docker: bool

    def service(self, base: Section, override: Section) -> Section:
        result = self._section(base, override, ())
        for key in ("command", "entrypoint"):
            is_null = key in override.locations and key not in override
            if is_null and not self.as_docker:
                result.pop(key, None)
        return result

    def _section(self, base: Section, override: Section, parent: _Path) -> Section:
        def combine(key: str, first: Any, second: Any) -> Any:
            path = (*parent, key)
            if self._is_skipped(path, first, second, override.at(key)):
                return first
            if self._replaces(path, first, second):
                return second
            if isinstance(first, Section):
                return self._section(first, second, path)
            return self._list(first, second, path) if isinstance(first, list) else second

        return _merge(base, override, combine)

    def _is_skipped(self, path: _Path, first: Any, second: Any, where: str) -> bool:
        if self.extends or self.context.reading.variables or path == ("environment",):
            return False
        if path[0] != "environment":
            return self.as_docker and _is_empty_to_docker(path, second)
        if second or self.context.variables.get(path[-1]):
            return False
        if first != second:  # all services of the stack skip it, as they may share the value
            self.context.warn(
                where,
                f"an empty {'.'.join(path)} does not override an earlier file, as in `docker stack deploy`; "
                "tag it with !override",
            )
        return True

    def _replaces(self, path: _Path, first: Any, second: Any) -> bool:
        if path == ("logging",):
            return len({first.get("driver"), second.get("driver")} - {None, ""}) == 2
        if path[::2] == ("networks", "aliases"):
            return self.as_docker and not self.extends
        return path in _REPLACED or (len(path) == 2 and path[0] == "ulimits")

    def _list(self, base: list[Any], override: list[Any], path: _Path) -> list[Any]:
        if self.as_docker and path in _DOCKER_IDENTITY:
            base = _without(base, override, _DOCKER_IDENTITY[path])
        if path in _IDENTITY:
            return _without(base, override, _IDENTITY[path]) + override
        if self.as_docker or path == ("env_file",):  # `kept` settles a file that is named twice
            return base + override
        present = set(map(_spelling, base))
        return base + [entry for entry in override if _spelling(entry) not in present]


def _spelling(entry: Any) -> str:
    command = entry.get("command") if isinstance(entry, Section) else None
    return repr(entry) + getattr(command, "text", "")


def merge_service(
    owner: Owner, base: Section, override: Section, context: Context, *, extends: bool = False
) -> Section:
    """Merge two definitions of a service. Docker's rules apply only if the deployed service still has
    Docker's reading. Otherwise Compose's do.
    """
    result = _ServiceMerge(context, extends, as_docker=False).service(base, override)
    name = context.service_name(*owner)
    if not context.reading.is_kept(name):
        return result
    kept = _ServiceMerge(context, extends, as_docker=True).service(base, override)
    for key in sorted(result.keys() | kept.keys()):
        if result.get(key) != kept.get(key):
            context.keeps(name, override.at(key), f"the merging of services.{owner[0]}.{key}")
    return kept


def _owner(key: str, base: Section, override: Section) -> Owner:
    return key, override.get(NAME_KEY) or base.get(NAME_KEY)


def _override_service(key: str, base: Section, override: Section, context: Context) -> Section:
    tagged = {"env_file", "environment"} & {*override.tags} or getattr(
        override.get("environment"), "tags", None
    )
    is_as_docker = not tagged and not context.reading.variables
    if override.get("env_file") and "environment" in base and is_as_docker:
        # In Docker, a later file's env_file wins over an earlier file's environment.
        base = base.clone()
        earlier = base["environment"]
        base["env_file"] = [*base.get("env_file", []), Section(override.at("env_file"), values=earlier)]
        shared = {name: earlier[name] for name in override.get("environment", ()) if name in earlier}
        base["environment"] = Section(earlier.where, **shared)
    result = merge_service(_owner(key, base, override), base, override, context)
    if base.get("volumes") and "volumes" not in override.tags:
        # Docker sorts merged mounts. A different order would restart tasks when the other tool deploys.
        result["volumes"] = sorted(
            result["volumes"], key=lambda item: item if isinstance(item, str) else item["target"]
        )
    return result


def _merge_definition(base: Section, override: Section) -> Section:
    """Merge two definitions of a network, volume, secret or config."""

    def combine(_key: str, first: Any, second: Any) -> Any:
        if isinstance(first, Section) and isinstance(second, Section):
            return _merge_definition(first, second)
        if isinstance(first, list):  # a network's pools: only the later ones count, completed by subnet
            earlier = {pool.get("subnet"): pool for pool in first}
            return [_merge_definition(earlier.get(pool.get("subnet"), pool), pool) for pool in second]
        return second

    return _merge(base, override, combine)


def _override_definition(path: str, base: Section, override: Section, context: Context) -> Section:
    """Apply an override file's definition of a network, volume, secret or config.

    Compose merges the two definitions, while Docker replaces the earlier one. The choice is made for the
    whole stack and not for each service, because a stack's data outlasts its services.
    """
    merged = _merge_definition(base, override)
    if context.reading.is_complete:
        return merged
    if merged != override:
        context.warn(override.where, kept_warning(f"{path}, which replaces the one at {base.where},"))
    return override


def merge_files(base: Section, override: Section, context: Context) -> Section:
    """Apply an override file."""

    def combine(kind: str, first: Any, second: Any) -> Any:
        if kind not in KINDS:
            return second
        if kind == "services":
            return _merge(first, second, lambda key, old, new: _override_service(key, old, new, context))
        return _merge(
            first, second, lambda key, old, new: _override_definition(f"{kind}.{key}", old, new, context)
        )

    return _merge(base, override, combine)


def merge_included(kind: str, key: str, included: Section, own: Section, context: Context) -> Section:
    """Merge a file's definition onto the one that it includes."""
    if kind == "services":
        return merge_service(_owner(key, included, own), included, own, context, extends=True)
    return _merge_definition(included, own)
