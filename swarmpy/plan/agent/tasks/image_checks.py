"""The node's part in a health check that only the image declares (`plan.orchestrator.image_checks`).

The Engine runs the check in any case. While it is to be ignored, the planner sees a container without one.
"""

from msgspec.structs import replace

from swarmpy.model.objects import ImageCheck
from swarmpy.plan.agent.tasks.model import Container, LocalTask

_BY_HEALTH: dict[str, ImageCheck] = {"starting": "pending", "unhealthy": "failing", "healthy": "passed"}


def as_judged(local: LocalTask, container: Container) -> Container:
    """Return the container as the planner should see it: without its health while its image's check is
    ignored.
    """
    if local.assigned.image_check != "ignore" or to_report(local, container) == "passed":
        return container
    return replace(container, health="", ignored_health=container.health)


def to_report(local: LocalTask, container: Container) -> ImageCheck:
    """Return `TaskStatus.image_check`.

    Once a task has reported a result, it keeps reporting until the check has passed.
    """
    reported = local.status.image_check
    if reported == "passed" or not (reported or local.assigned.image_check):
        return reported
    return _BY_HEALTH.get(container.health or container.ignored_health, reported)
