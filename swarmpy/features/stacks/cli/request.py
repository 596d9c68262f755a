"""The part of a deployment's request that comes from the Compose files."""

from typing import Any

from swarmpy import compose
from swarmpy.compose.scope import Scope, is_external
from swarmpy.compose.variables import names_in_effect
from swarmpy.features.stacks.cli import binds


def describe_stack(
    project: compose.Project, name: str, stack: compose.Stack, sources: dict[str, Any] | None = None
) -> dict[str, Any]:
    """Return the fields. They share the specs with `stack`. `sources` replaces the usual `Binds`."""
    scope = Scope(project.model, name)
    return {
        "Networks": stack.networks,
        "Secrets": stack.secrets,
        "Configs": stack.configs,
        "Services": [*stack.services, *stack.left_out],
        "Declared": [
            f"{kind}/{scope.name(key, definition)}"
            for kind in ("network", "secret", "config")
            for key, definition in project.model.get(f"{kind}s", {}).items()
            if kind != "network" or is_external(definition)
        ],
        "Binds": sources or binds.describe(project),
        "Files": project.files,
        "Needed": stack.needed,
        "Locations": stack.locations,
        "Optional": stack.optional,
        "Variables": names_in_effect(project),
    }
