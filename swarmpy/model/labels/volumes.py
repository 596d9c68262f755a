"""Volume affinity: its label and values."""

from __future__ import annotations

LABEL = "io.swarmpy.volume-affinity"
"""A label of a service, and of the cluster spec for the default."""
AUTO, PREFERRED, REQUIRED, NONE = AFFINITIES = ("auto", "preferred", "required", "none")
