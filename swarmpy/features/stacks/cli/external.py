"""Checks that a stack's external networks have the isolation and encryption that the file asks for."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from swarmpy import compose
from swarmpy.compose.scope import Scope, is_external


def unprotected_networks(
    listed: Callable[[], Iterable[Mapping[str, Any]]], project: compose.Project, namespace: str
) -> Iterator[compose.ComposeError]:
    """Yield an error for each network without such protection. A missing one is left to the daemon."""
    scope = Scope(project.model, namespace)
    for key, definition in project.model.get("networks", {}).items():
        wanted = _protections(definition.get("internal"), definition.get("driver_opts"))
        if not wanted or not is_external(definition):
            continue
        name = scope.name(key, definition)
        for network in (item for item in listed() if item["Name"] == name):
            if missing := sorted(wanted - _protections(network.get("Internal"), network.get("Options"))):
                yield compose.ComposeError(
                    definition.where,
                    f"the external network {name} is not {' or '.join(missing)}: create it again with that "
                    "setting, or remove the setting from the file",
                )


def _protections(internal: bool | None, options: Mapping[str, str] | None) -> set[str]:
    encrypted = str((options or {}).get("encrypted", "false")).strip().lower() not in ("false", "0", "f")
    return {name for name, present in (("internal", internal), ("encrypted", encrypted)) if present}
