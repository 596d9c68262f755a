"""The cluster label that turns the history on and sets its size, and the service label that opts out."""

from collections.abc import Mapping
from contextlib import suppress

from swarmpy.model.syntax.grammar import parse_size

CLUSTER_LABEL = "io.swarmpy.history"
SERVICE_LABEL = "io.swarmpy.log-history"
ON, OFF = "on", "off"
DEFAULT_BYTES = 1 << 30
MIN_BYTES = 16 << 20


def parse_limit(text: str) -> int:
    """Return the bytes of logs that each node may keep, or 0 for `off`. Raises ValueError."""
    if text == OFF:
        return 0
    if text == ON:
        return DEFAULT_BYTES
    with suppress(ValueError):
        size = parse_size(text)
        if size >= MIN_BYTES:
            return size
    raise ValueError(
        f"invalid history setting {text[:60]!r}: use {ON}, {OFF}, or a size per node of at least 16MiB"
    )


def parse_switch(text: str) -> bool:
    """Return whether the service label's value lets the history keep logs. Raises ValueError."""
    if text not in ("true", "false"):
        raise ValueError("use false to keep the service's logs out of the history, or true")
    return text == "true"


def opts_out(labels: Mapping[str, str]) -> bool:
    """Return whether a service with these labels keeps its logs out of the history."""
    return labels.get(SERVICE_LABEL) == "false"
