"""Finds the variables that running services got from the environment, and that are now unset.

A release records the names of its variables. Without that record, the deployed specs are compared instead,
which finds only the variables that have no default. No value is ever stored or shown.
"""

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Any

from swarmpy.compose import discovery
from swarmpy.compose.context import VariableUse
from swarmpy.compose.project import Project
from swarmpy.compose.reading import environment_of
from swarmpy.compose.scope import Scope
from swarmpy.compose.stack import Stack
from swarmpy.model.dotted import dig

Json = dict[str, Any]
_CONTAINER = "TaskTemplate.ContainerSpec"
_FIELDS = {
    "command": f"{_CONTAINER}.Args",
    "entrypoint": f"{_CONTAINER}.Command",
    "healthcheck": f"{_CONTAINER}.Healthcheck.Test",
    "hostname": f"{_CONTAINER}.Hostname",
    "user": f"{_CONTAINER}.User",
    "working_dir": f"{_CONTAINER}.Dir",
}
"""Where the spec has the text of a service's key."""


@dataclass(frozen=True, slots=True)
class LostVariable:
    """An unset variable, where the file first needs it, and the services known to have a value from it."""

    name: str
    where: str
    services: tuple[str, ...]


def names_in_effect(project: Project) -> list[str]:
    """Return the names of the variables whose values the files depend on."""
    return sorted({use.name for use in project.variables if use.has_effect})


def names_referred_to(project: Project) -> set[str]:
    """Return the names of the variables that the files or the loader ask for."""
    names = {"COMPOSE_PROFILES", "HOME", *discovery.VARIABLES, *(use.name for use in project.variables)}
    for kind in ("secrets", "configs"):
        definitions = project.model.get(kind, {}).values()
        names.update(one["environment"].name for one in definitions if "environment" in one)
    for service in project.model["services"].values():
        names.update(service.get("build", {}).get("args", ()))
    return names


def lost_variables(
    project: Project,
    stack: Stack,
    namespace: str,
    deployed: Mapping[str, Json],
    recorded: Collection[str] | None,
    *,
    builds: bool = False,
) -> list[LostVariable]:
    """Return the variables whose values the `deployed` specs, by name, would lose.

    `recorded` is the `names_in_effect` of the last deployment, if that is known. Build arguments count only
    if the deployment `builds`.
    """
    scope = Scope(project.model, namespace)
    specs = {spec["Name"]: spec for spec in stack.services if spec["Name"] in deployed}
    found: dict[str, tuple[str, set[str]]] = {}
    for use in (use for use in project.variables if specs and not use.is_set):
        owner, key = owner_of(use.path, [*project.model["services"], *project.inactive_names])
        if owner in project.inactive_names:
            continue
        candidates = {scope.service_name(owner)} & specs.keys() if owner else set(specs)
        if not candidates or (key == "build" and not builds):
            continue
        is_inferred = not use.has_default and (recorded is None or key not in _FIELDS)
        losers = {
            name for name in candidates if is_inferred and _loses(use, key, deployed[name], specs[name])
        }
        if losers or use.name in (recorded or ()):
            found.setdefault(use.name, (use.where, set()))[1].update(candidates if owner else losers)
    return [LostVariable(name, where, tuple(sorted(users))) for name, (where, users) in sorted(found.items())]


def owner_of(path: str, services: list[str]) -> tuple[str, str]:
    """Split a value's path into its service, or "" if that is none of `services`, and its key there."""
    for name in sorted(services, key=len, reverse=True):  # a name may contain dots
        if match := re.match(rf"services\.{re.escape(name)}\.([\w-]+)", path):
            return name, match[1]
    return "", ""


def _loses(use: VariableUse, key: str, old: Json, new: Json) -> bool:
    """Return whether the deployed spec has something in the place of the unset variable."""
    before = environment_of(old)
    after = environment_of(new)
    if use.text is None:
        return bool(before.get(use.name)) and not after.get(use.name)
    if key in _FIELDS:
        return _lacks_part(_text(new, _FIELDS[key]), _text(old, _FIELDS[key]))
    return any(_lacks_part(after[name], before.get(name, "")) for name in holders(use, key, after))


def holders(use: VariableUse, key: str, environment: Mapping[str, str]) -> list[str]:
    """Return the names of the container's variables whose value may be the interpolated text of `use`."""
    entries = environment.items() if key in ("environment", "") else ()
    names = [name for name, value in entries if use.text in (value, f"{name}={value}")]
    return [name for name in names if use.path.endswith(f".environment.{name}")] or names


def _text(spec: Json, path: str) -> str:
    value = dig(spec, path) or ""
    return value if isinstance(value, str) else " ".join(value)


def _lacks_part(new: str, old: str) -> bool:
    """Return whether `new` is `old` with some characters left out."""
    remaining = iter(old)
    return len(new) < len(old) and all(char in remaining for char in new)
