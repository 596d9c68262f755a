"""Routes as older versions can read them. To those, a label with an unknown option has no routes at all."""

from __future__ import annotations

import re
from collections.abc import Iterable

from swarmpy.model.labels.routes import ANY_HOST, Route, format_routes, parse

NEW_OPTIONS = ("health", "hold-timeout", "compress", "hsts", "rate-limit")
"""The options that 0.4.0 added."""
LIMITS = ("max-requests", "deny")
"""The options that 0.7.0 added."""
HTTPS, CATCH_ALL = "protocol=https", f"the host {ANY_HOST}"
ESSENTIAL = (HTTPS, CATCH_ALL, "rate-limit")
"""What a route is broken or unprotected without."""
_DEFAULTS = {name: Route._field_defaults[name] for name in (key.replace("-", "_") for key in NEW_OPTIONS)}


def option_names(text: str) -> set[str]:
    """Return the options that a valid label names."""
    return {field.partition("=")[0].strip() for field in re.split(r"[,;\n]", text) if "=" in field}


def label_without_limits(routes: Iterable[Route]) -> str:
    """Return the label's value for a node with 0.6.0."""
    return format_routes(route._replace(max_requests=0, deny=(), after="") for route in routes)


def label_without_eject(routes: Iterable[Route]) -> str:
    """Return the label's value for a node with 0.4.0 or 0.5.0."""
    return label_without_limits(route._replace(eject=True) for route in routes)


def new_options(text: str) -> list[str]:
    """Return what a valid label has that 0.3.0 cannot read. An option with its default value counts too."""
    keys = option_names(text)
    found = [key for key in NEW_OPTIONS if key in keys]
    if any(route.protocol == "https" for route in parse(text)):
        found.append(HTTPS)
    if any(route.host == ANY_HOST for route in parse(text)):
        found.append(CATCH_ALL)
    return found


def older_label(routes: Iterable[Route]) -> str:
    """Return the label's value for a node with 0.3.0.

    A route whose tasks speak TLS shows the maintenance page there. Without it, a shorter prefix would get its
    requests.
    """
    known = (route._replace(**_DEFAULTS) for route in routes if route.host != ANY_HOST)
    return label_without_eject(
        route._replace(protocol="http", maintenance=True) if route.protocol == "https" else route
        for route in known
    )
