"""The labels by which a service lives as it would under Compose, instead of as under Swarm.

`swarmpy stack deploy` and followed stacks set them. They are labels of the service, so adding one replaces no
task, and a deployment with Docker's CLI removes them.
"""

from collections.abc import Mapping
from typing import Literal

LABEL = "io.swarmpy.compose"
"""On every service of such a deployment. A file that sets it to "false" gets none of these labels."""
IN_PLACE_LABEL = "io.swarmpy.restart-in-place"
"""On those that are no job and have no `deploy.restart_policy`."""
DOCKER_READING_LABEL = "io.swarmpy.docker-reading"
"""On those that keep a value as `docker stack deploy` reads it from the file, where Compose differs."""

Keeps = Literal["nothing", "deployed", "everything"]
"""What has Docker's reading in a stack, besides its variables. "deployed" stands for what its services share,
and for the services that run with that reading. It is "everything" until a cluster's upgrade is complete.
"""


def is_from_compose(labels: Mapping[str, str]) -> bool:
    """Return whether a service with these labels has Compose's behaviour where that differs from Swarm's."""
    return labels.get(LABEL) == "true"


def restarts_in_place(labels: Mapping[str, str]) -> bool:
    """Return whether the service's container starts again after a crash or a reboot, with its files."""
    return labels.get(IN_PLACE_LABEL) == "true"


def may_have_docker_reading(labels: Mapping[str, str]) -> bool:
    """Return whether a deployed service may depend on how `docker stack deploy` reads its file."""
    return DOCKER_READING_LABEL in labels or not is_from_compose(labels)
