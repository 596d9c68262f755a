"""Volume affinity: its label and values."""

from __future__ import annotations

LABEL = "io.swarmpy.volume-affinity"
"""A label of a service, and of the cluster spec for the default."""
AUTO, PREFERRED, REQUIRED, NONE = DEFAULTS = ("auto", "preferred", "required", "none")
"""The values that can be a cluster's default."""
SHARED = "shared"
AFFINITIES = (*DEFAULTS, SHARED)
