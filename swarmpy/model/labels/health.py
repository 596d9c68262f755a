"""The cluster label that lets the leader decide when a task that fails its health check is stopped."""

from __future__ import annotations

GRACE_LABEL = "io.swarmpy.health-grace"
ON, OFF = "on", "off"
