"""Volume affinity: its label and values."""

from collections.abc import Mapping

LABEL = "io.swarmpy.volume-affinity"
"""A label of a service, and of the cluster spec for the default."""
AUTO, PREFERRED, REQUIRED, NONE = DEFAULTS = ("auto", "preferred", "required", "none")
"""The values that can be a cluster's default."""
SHARED = "shared"
AFFINITIES = (*DEFAULTS, SHARED)
IMAGE_PATH_LABEL = "io.swarmpy.image-volume"
"""Label in a task's mount of a volume that only the image declares. Its value is the path."""
DISPOSABLE_LABEL = "io.swarmpy.disposable"
"""Label of an anonymous volume that is not kept for the next task."""
FROM_LABEL = "io.swarmpy.volumes-from"
"""Container label: the services whose unnamed volumes the tasks mount too, as SERVICE[:ro],..."""
BORROWED_LABEL = "io.swarmpy.borrowed-from"
"""Label in a task's mount of such a volume. Its value is the service."""
PLACEHOLDER_FILES = frozenset({".gitignore", ".gitkeep", ".keep"})
"""The files that only keep an empty folder in git."""
LEAVE_LABEL = "io.swarmpy.leave-volume"
"""Service label: the volumes whose data the tasks may leave."""


def parse_leave(text: str) -> frozenset[str]:
    """Parse volume names that are separated by commas. Raises ValueError."""
    names = frozenset(name.strip() for name in text.split(","))
    if "" in names:
        raise ValueError("name the volumes that the tasks may leave, separated by commas")
    return names


def parse_lenders(labels: Mapping[str, str]) -> dict[str, bool]:
    """Return the services in a container's FROM_LABEL, each with whether its volumes are read-only."""
    entries = filter(None, labels.get(FROM_LABEL, "").split(","))
    return {entry.removesuffix(":ro"): entry.endswith(":ro") for entry in entries}
