"""The labels by which a service lives as it would under Compose, instead of as under Swarm.

`swarmpy stack deploy` and followed stacks set them. They are labels of the service, so adding one replaces no
task, and a deployment with Docker's CLI removes them.
"""

from collections.abc import Mapping
from typing import Literal

LABEL = "io.swarmpy.compose"
"""Set on every service of such a deployment. A file that sets it to "false" gets none of these labels."""
IN_PLACE_LABEL = "io.swarmpy.restart-in-place"
"""Set on the services that are not jobs and have no `deploy.restart_policy`."""
DOCKER_READING_LABEL = "io.swarmpy.docker-reading"
"""Set on the services in which some value is still read as `docker stack deploy` reads it, although Compose
would read it differently.
"""

Keeps = Literal["nothing", "deployed", "everything"]
"""Which parts of a stack, apart from its variables, are still read as `docker stack deploy` reads them.

"deployed" stands for the parts that the services share, and for the services that already run with that
reading. The value is "everything" until a cluster's upgrade is complete.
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
