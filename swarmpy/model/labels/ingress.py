"""The cluster label that isolates the tasks on the ingress network from each other."""

from __future__ import annotations

ISOLATION_LABEL = "io.swarmpy.ingress-isolation"
ON, OFF = "on", "off"
