"""Messages about the tasks that have been left running although they are unhealthy or slow to start."""

from collections.abc import Iterator

from swarmpy.model import status_text
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.limits import MAX_START_SECONDS
from swarmpy.model.objects import Service, Task
from swarmpy.model.status_text import START_PERIOD_ADVICE
from swarmpy.plan.orchestrator import health, image_checks
from swarmpy.plan.orchestrator.update_failures import rollback_command
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def summary(state: ClusterState, service: Service) -> str:
    """Describe the service's unhealthy tasks, or return "". The text may leave the cluster, so it has none of
    the check's output.
    """
    unhealthy = [task for task in state.unhealthy_tasks() if task.service_id == service.id]
    if not any(task.status.unhealthy and not task.is_canary for task in unhealthy):
        return ""
    replicas = health.Replicas(state, service)
    running = [task for task in replicas.unhealthy if task.status.state is TaskState.RUNNING]
    cause = replicas.failing_dependency
    if not running:
        advice = f"'swarmpy service ps --no-trunc {service.name}' shows why; {START_PERIOD_ADVICE}"
        if cause is not None:
            advice = f"service {cause.name} is failing too"
        return f"{_subject(replicas.unhealthy)} not passed the health check since starting; {advice}"
    keeps_traffic = replicas.are_most_failing or health.is_only_writer(state, service, running[0])
    text = f"{_subject(running)} begun to fail the health check"
    if keeps_traffic:
        text += ", and traffic continues"
    if cause is not None:
        return f"{text}; service {cause.name} is failing too, so a restart would not help"
    is_backing_off = any(task.health and task.health.restarts for task in running) and not replicas.is_trying
    if keeps_traffic and is_backing_off:
        command = f"swarmpy service restart {service.name}"
        return f"{text}; a recent restart has not helped for long, and '{command}' tries again now"
    return text


def hung_start(state: ClusterState, service: Service) -> str:
    """Return the `summary` if one of the tasks has never been healthy, or else ""."""
    starting = (task for task in state.unhealthy_tasks() if task.status.state is TaskState.STARTING)
    return summary(state, service) if any(task.service_id == service.id for task in starting) else ""


def slow_start(state: ClusterState, service: Service) -> str:
    """Describe a task of a new image that has been given more time to start, and how to stop it.

    Return "" if there is none.
    """
    for task in state.tasks_of(service.id):
        is_starting = task.status.state is TaskState.STARTING and task.desired is TaskState.RUNNING
        if is_starting and status_text.is_slow_start(task.status.message):
            command = rollback_command(state, service)
            advice = f"To stop it now, even in the middle of a migration, run '{command}'"
            if history.stack_of(service):
                advice += ". If the previous version cannot read that data, use 'stack rollback --data'"
            return (
                f"the new image is slow to start: {status_text.starting_note(task.status.message)}. It gets "
                f"up to {MAX_START_SECONDS // 60} minutes while it or a dependency works. {advice}"
            )
    return ""


def _subject(tasks: list[Task]) -> str:
    return "1 task has" if len(tasks) == 1 else f"{len(tasks)} tasks have"


def health_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the lines for `explain`."""
    if text := summary(state, service) or slow_start(state, service):
        yield text
    if image_checks.has_ignored_failure(state, service):
        yield f"{image_checks.IGNORED}: {image_checks.CURE}"
