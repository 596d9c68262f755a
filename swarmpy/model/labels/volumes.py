"""Volume affinity: its label and values."""

from __future__ import annotations

LABEL = "io.swarmpy.volume-affinity"
"""A label of a service, and of the cluster spec for the default."""
AUTO, PREFERRED, REQUIRED, NONE = DEFAULTS = ("auto", "preferred", "required", "none")
"""The values that can be a cluster's default."""
SHARED = "shared"
AFFINITIES = (*DEFAULTS, SHARED)
IMAGE_PATH_LABEL = "io.swarmpy.image-volume"
"""Label in a task's mount of a volume that only the image declares. Its value is the path."""
