"""Names a call to Docker's API for status messages, which leave the cluster.

A task chooses the request, and its path may hold a secret. So a call's name is built only from the words that
this module lists.
"""

import re

MAX_REFUSED_CALLS = 3
"""How many different refused calls are recorded for a task."""

_METHODS = frozenset({"GET", "HEAD", "POST", "PUT", "DELETE"})
_RESOURCES = frozenset(
    {"auth", "build", "commit", "configs", "containers", "distribution", "events", "exec", "images", "info"}
    | {"networks", "nodes", "plugins", "secrets", "services", "session", "swarm", "swarmpy", "system"}
    | {"tasks", "version", "volumes"}
)
_ACTIONS = frozenset(
    {"archive", "attach", "changes", "connect", "create", "df", "disconnect", "exec", "export", "get"}
    | {"history", "json", "kill", "logs", "pause", "prune", "push", "rename", "resize", "restart", "start"}
    | {"stats", "stop", "tag", "top", "unpause", "update", "wait"}
)
_VERSION = re.compile(r"\A/v[0-9.]+(?=/)")


def name_call(method: str, path: str) -> str:
    """Return a name such as `GET /containers/*/logs`, with `*` for whatever is not a word of the API."""
    resource, *rest = _VERSION.sub("", path).strip("/").split("/")
    words = [resource if resource in _RESOURCES else "*"]
    action = [rest.pop()] if rest and rest[-1] in _ACTIONS else []
    if rest:
        words.append("*")
    return f"{method if method in _METHODS else '*'} /{'/'.join(words + action)}"


def is_call_name(text: str) -> bool:
    """Return whether `name_call` could have returned the text."""
    method, _, path = text.partition(" ")
    return name_call(method, path) == text
