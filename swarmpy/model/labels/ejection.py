"""The cluster label that lets the leader replace a task that stays ejected from its route."""

from __future__ import annotations

REPLACE_LABEL = "io.swarmpy.replace-ejected"
ON, OFF = "on", "off"
