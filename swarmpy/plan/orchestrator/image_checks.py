"""Decides whether a health check counts if only the task's image declares it.

A worker that runs in its web server's image inherits that `HEALTHCHECK`, and can never pass it. Compose shows
it as unhealthy and leaves it at that. So for a service from a Compose file, such a check counts only once one
of its tasks has passed it, or if something relies on its verdict. The node's part is
`plan.agent.tasks.image_checks`.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import ImageCheckDuty
from swarmpy.model.objects import Service, Task, TaskStatus
from swarmpy.model.specs import Healthcheck
from swarmpy.plan import levels
from swarmpy.plan.lookup import needs
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

IGNORED = "it has never passed its image's HEALTHCHECK, so nothing notices if it hangs"
CURE = "in the Compose file, give it a check of its own, or add `healthcheck: {disable: true}`"
_NOT_SET = (None, Healthcheck())


def duty(state: ClusterState, service: Service | None, task: Task) -> ImageCheckDuty:
    """Return what the task's node is to do about a check of its image."""
    if service is None or not _awaits_first_pass(state, service, task):
        return ""
    if is_from_compose(service.view.labels) and not _is_relied_on(state, service):
        return "ignore"
    return "report"


def _awaits_first_pass(state: ClusterState, service: Service, task: Task) -> bool:
    """Return whether the task relies on its image's health check, and no task of its service has passed that
    yet.

    Any service of a stack qualifies, because its next deployment may be from a Compose file.
    """
    labels = service.view.labels
    if service.has_passed_image_check or not (NAMESPACE_LABEL in labels or is_from_compose(labels)):
        return False
    return task.view.container.healthcheck in _NOT_SET and levels.gate_is_open(state)


def _is_relied_on(state: ClusterState, service: Service) -> bool:
    """Return whether the service gets requests from outside, or another awaits it as healthy.

    A job gets none, although a routed service may depend on it.
    """
    if service.view.is_job:
        return False
    latest = service.requested.view
    if service.view.ports or latest.ports or latest.routes or needs.affects_routes(state, service):
        return True
    held = (other.requested for other in state.held_services())
    return any(
        dependencies.from_labels(other.view.labels).get(service.name.lower()) == dependencies.HEALTHY
        for other in (*state.services_requiring(service.name), *held)
    )


def first_to_pass(state: ClusterState, task: Task, status: TaskStatus) -> Service | None:
    """Return the task's service if this report is the first proof that one of its tasks has passed.

    A task that ran and became unhealthy before its node was asked to report has passed too, or it would never
    have counted as running.
    """
    if not status.image_check:
        return None
    before = task.status
    fell_ill = before.state is TaskState.RUNNING and before.unhealthy and not before.image_check
    service = state.services.get(task.service_id)
    if service is None or not (status.image_check == "passed" or fell_ill):
        return None
    return service if _awaits_first_pass(state, service, task) else None


def record_passes(services: Iterable[Service], others: Iterable[Put]) -> list[Put]:
    """Store the passes on the services, where they outlast every task. The result includes `others`, which
    are the same report's other changes of services.
    """
    changes = {change.item.id: change for change in others}
    for service in services:
        latest = changes[service.id].item if service.id in changes else service
        passed = replace(latest, has_passed_image_check=True)
        changes[service.id] = Put(passed, "a task passed the health check of its image")
    return list(changes.values())


def has_ignored_failure(state: ClusterState, service: Service) -> bool:
    """Return whether a task runs although it fails its image's check, because that does not count."""
    return any(
        task.is_healthy and task.status.image_check == "failing" and duty(state, service, task) == "ignore"
        for task in (state.task_map_of(service.id) or {}).values()
    )
