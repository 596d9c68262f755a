"""Finds the unset variables that would give a new service an empty password."""

import json
import re
from collections.abc import Collection, Iterator

from swarmpy.compose.context import VariableUse, display_name
from swarmpy.compose.project import Project
from swarmpy.compose.scope import Scope
from swarmpy.compose.variables import holders, owner_of
from swarmpy.model.credentials import names_password


def unset_passwords(project: Project, namespace: str, deployed: Collection[str]) -> dict[str, str]:
    """Return by name where each such variable is first used. `deployed` has the names of the old services."""
    scope = Scope(project.model, namespace)
    new = [key for key in project.model["services"] if scope.service_name(key) not in deployed]
    found: dict[str, str] = {}
    for use in project.variables:
        # A variable that is only passed on stays unset in the container, so the image's default applies.
        if use.is_set or use.has_default or use.text is None:
            continue
        if any(names_password(name) for key in new for name in _names_in(project, key, use)):
            found.setdefault(use.name, use.where)
    return dict(sorted(found.items()))


def _names_in(project: Project, key: str, use: VariableUse) -> Iterator[str]:
    """Yield the names to check for a password, if the service `key` gets the value that contains the unset
    variable. They are the variable's own name, and those of the container's variables that it leaves empty.
    """
    service = project.model["services"][key]
    owner, field = owner_of(use.path, [*project.model["services"], *project.inactive_names])
    environment = service.get("environment", {})
    if not use.path:
        files = (one for one in project.env_files if use.where.startswith(f"{display_name(one.path)}:"))
        passed = {
            name: text for one in files if one.service_key == key for name, text in one.in_effect.items()
        }
        if holders(use, "", passed):
            yield use.name
    elif re.search(r"\.environment[.\[]", use.path) and owner in (key, ""):  # "": in a file that is extended
        for name in holders(use, "environment", environment):
            if use.path.endswith(f".{name}") or use.text == f"{name}={environment[name]}":
                yield use.name
                if not environment[name]:
                    yield name
    elif owner == key:
        if field != "build" and _has_text(service.get(field), use):
            yield use.name
    elif any(use.path == f"configs.{one['source']}.content" for one in service.get("configs", ())):
        yield use.name


def _has_text(value: object, use: VariableUse) -> bool:
    """Return whether a key's value still has the words of `use.text`. A later file may have replaced it."""
    present = json.dumps(value, default=str)
    return all(word in present for word in re.findall(r"\w+", use.text or "", re.ASCII))
