"""Stack namespacing: the full names and labels of a stack's networks, volumes, secrets and configs."""

from dataclasses import dataclass
from typing import Any

from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.readers import Section
from swarmpy.model.labels import NAMESPACE_LABEL

IMAGE_LABEL = "com.docker.stack.image"
NAME_KEY = "x-swarmpy-name"
"""A service's name in the cluster, in place of STACK_KEY."""
DEFAULT_NETWORK_KEY = "x-swarmpy-default-network"
"""If false, a service without `networks` joins none."""


def omit_empty(**fields: Any) -> dict[str, Any]:
    """Return a JSON object without zero values, like Go's `omitempty` on plain fields."""
    return {key: value for key, value in fields.items() if value}


def omit_none(**fields: Any) -> dict[str, Any]:
    """Return a JSON object without None, like Go's `omitempty` on pointers."""
    return {key: value for key, value in fields.items() if value is not None}


def is_external(definition: Section) -> bool:
    """Whether the object is managed outside the stack."""
    return definition.get("external", False) is not False


@dataclass(frozen=True)
class Scope:
    """Resolves references to the top-level definitions of one stack."""

    model: Section
    namespace: str

    def definition(self, kind: str, key: str, where: str) -> Section:
        """Return the top-level definition that the reference at `where` names."""
        defined: dict[str, Section] = self.model.get(kind, {})
        if key in defined:
            return defined[key]
        if (kind, key) == ("networks", "default"):
            return Section(where)
        advice = suggest(key, defined, f"declare it under the top-level `{kind}`")
        raise ComposeError(where, f"undefined {kind[:-1]} {quote(key)}; {advice}")

    def name(self, key: str, definition: Section) -> str:
        """Return the object's name in the cluster."""
        external = definition.get("external")
        name = definition.get("name")
        legacy = external.get("name") if isinstance(external, Section) else None
        if legacy and name and legacy != name:
            raise ComposeError(definition.at("name"), "`name` and `external.name` differ; keep only `name`")
        return name or legacy or (key if is_external(definition) else f"{self.namespace}_{key}")

    def service_name(self, key: str) -> str:
        """Return the name in the cluster of the service `key`."""
        return self.model["services"][key].get(NAME_KEY) or f"{self.namespace}_{key}"

    def labels(self, section: dict[str, Any]) -> dict[str, str]:
        """Return the section's `labels` and the stack's label."""
        return {**section.get("labels", {}), NAMESPACE_LABEL: self.namespace}
