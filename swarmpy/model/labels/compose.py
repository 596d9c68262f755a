"""The labels by which a service lives as it would under Compose, instead of as under Swarm.

`swarmpy stack deploy` and followed stacks set them. They are labels of the service, so adding one replaces no
task, and a deployment with Docker's CLI removes them.
"""

from collections.abc import Mapping

LABEL = "io.swarmpy.compose"
"""On every service of such a deployment."""
IN_PLACE_LABEL = "io.swarmpy.restart-in-place"
"""On those that are no job and have no `deploy.restart_policy`."""


def is_from_compose(labels: Mapping[str, str]) -> bool:
    """Return whether a service with these labels has Compose's behaviour where that differs from Swarm's."""
    return labels.get(LABEL) == "true"


def restarts_in_place(labels: Mapping[str, str]) -> bool:
    """Return whether the service's container starts again after a crash or a reboot, with its files."""
    return labels.get(IN_PLACE_LABEL) == "true"
