"""Dotted paths into a spec's JSON, such as TaskTemplate.ContainerSpec.Image."""

from collections.abc import Mapping
from typing import Any


def dig(spec: Mapping[str, Any] | None, path: str) -> Any:
    """Return the value at a dotted path, or None."""
    value: Any = spec
    for key in path.split("."):
        value = (value or {}).get(key)
    return value
