"""Shared namespaces: the label for Compose's `network_mode`, `pid` and `ipc` with `service:NAME`.

The service that has the label is a *sharer*, and the one that it names is the *owner*.
"""

import re
from collections.abc import Mapping
from typing import NamedTuple

from swarmpy.model.labels.registry import LabelError

LABEL = "io.swarmpy.namespaces-from"
"""Container label: SERVICE:NAMESPACE,..."""
NETWORK, PID, IPC = NAMESPACES = ("network", "pid", "ipc")
_NAME = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]{0,61}[a-zA-Z0-9])?")


class Shared(NamedTuple):
    """The namespaces that a container joins, and the name of the service that owns them."""

    owner: str = ""
    namespaces: tuple[str, ...] = ()

    def __str__(self) -> str:
        """Return the label's value."""
        return f"{self.owner}:{','.join(self.namespaces)}"


def parse(text: str) -> Shared:
    """Parse the label's value. Raises ValueError."""
    owner, _, listed = text.partition(":")
    names = set(listed.split(","))
    if not _NAME.fullmatch(owner) or not names.issubset(NAMESPACES):
        raise ValueError("use SERVICE:NAMESPACE,... with the namespaces network, pid and ipc")
    return Shared(owner, tuple(name for name in NAMESPACES if name in names))


def check(labels: Mapping[str, str]) -> None:
    """Validate a container spec's labels. Raises LabelError."""
    try:
        if LABEL in labels:
            parse(labels[LABEL])
    except ValueError as error:
        raise LabelError(LABEL, f"invalid label {LABEL}={labels[LABEL][:200]}: {error}") from None


def shared_by(labels: Mapping[str, str]) -> Shared:
    """Return what a container spec's labels ask for. An older version may have stored an invalid value."""
    try:
        return parse(labels[LABEL]) if LABEL in labels else Shared()
    except ValueError:
        return Shared()
