"""The cluster label that isolates the tasks on the ingress network from each other."""

from __future__ import annotations

ISOLATION_LABEL = "io.swarmpy.ingress-isolation"
ON, OFF = "on", "off"


def parse_isolation(text: str) -> bool:
    """Return whether the label turns the isolation on. Raises ValueError."""
    if text not in (ON, OFF):
        raise ValueError(f"invalid {ISOLATION_LABEL} {text[:40]!r}: use {ON} or {OFF}")
    return text == ON
