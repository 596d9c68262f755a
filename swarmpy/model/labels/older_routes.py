"""Routes as swarmpy 0.3.0 can read them. To it, a label with an unknown option has no routes at all."""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarmpy.model.labels.routes import Route, format_routes

NEW_OPTIONS = ("health",)
"""The options that 0.4.0 added."""
_DEFAULTS = {name: Route._field_defaults[name] for name in (key.replace("-", "_") for key in NEW_OPTIONS)}


def new_options(text: str) -> list[str]:
    """Return what a valid label has that 0.3.0 cannot read. An option with its default value counts too."""
    keys = {field.partition("=")[0].strip() for field in re.split(r"[,;\n]", text) if "=" in field}
    return [key for key in NEW_OPTIONS if key in keys]


def older_label(routes: Iterable[Route]) -> str:
    """Return the label's value for a node with 0.3.0."""
    return format_routes(route._replace(**_DEFAULTS) for route in routes)
