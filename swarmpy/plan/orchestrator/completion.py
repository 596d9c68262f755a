"""Decides whether a task's exit with code 0 completes its service's work, or counts as a failure.

Compose restarts no service without `restart`, and Swarm restarts every one. For a service with the label
`may-complete`, its behaviour decides: a task has completed if it exits with 0 by itself
(agent/tasks/completion.py). Once any of its tasks has listened, the service is a server, and is always
restarted.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.completion import LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, TaskStatus
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.levels import gate_is_open
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

NOTE = (
    "it exited with 0 and has never listened, so it has completed, and runs again only when it changes. To "
    "keep it running, set `restart: always`"
)
ADVICE = 'it is restarted after each exit: if it is meant to run once, set `restart: "no"`'


def is_undecided(spec: ServiceSpec) -> bool:
    """Return whether the spec leaves it to the tasks' behaviour whether they are restarted."""
    return spec.labels.get(LABEL) == "true" and not spec.routes


def is_watched(service: Service | None) -> bool:
    """Return whether nodes must watch the service's tasks, also those from before it had the label."""
    return service is not None and is_undecided(service.view) and not service.has_listened


def decided(state: ClusterState, task: Task) -> Task:
    """Return the task with `may_complete` set, if it has just been reported to have exited by itself.

    The exit completes the task only if the service is watched and none of its tasks has ever listened.
    """
    if not task.status.is_own_exit:
        return task
    is_server = any(one.status.has_listened for one in (task, *state.tasks_of(task.service_id)))
    return replace(task, may_complete=is_watched(state.services.get(task.service_id)) and not is_server)


def record_servers(
    state: ClusterState, node_id: str, statuses: Iterable[tuple[str, TaskStatus]]
) -> list[Put]:
    """Mark the services whose tasks a node has seen listen. The mark outlasts those tasks."""
    if not gate_is_open(state):
        return []
    tasks = (state.tasks.get(key) for key, status in statuses if status.has_listened)
    keys = sorted({task.service_id for task in tasks if task is not None and task.node_id == node_id})
    return [
        Put(replace(service, has_listened=True), "a task has listened")
        for service in filter(None, map(state.services.get, keys))
        if not service.has_listened
    ]


def has_completed(task: Task) -> bool:
    """Return whether the task has completed, so that it is not restarted even if its restart policy asks for
    that.
    """
    return task.may_complete and task.status.is_own_exit and task.status.state is TaskState.COMPLETE


def is_expected_exit(service: Service, task: Task) -> bool:
    """Return whether the task's exit with code 0 is expected, so that it does not fail an update.

    Unless the task `has_completed`, the exit does fail the update of a service with several replicas, routes
    or update settings of its own, as in Swarm.
    """
    if task.status.state is not TaskState.COMPLETE:
        return False
    spec = service.view
    is_plain = not (spec.update_config or spec.routes or spec.is_global) and spec.replicas == 1
    stays_down = task.view.restart_policy.condition in ("none", "on-failure")
    return has_completed(task) or (stays_down and is_plain and NAMESPACE_LABEL in spec.labels)


def rollback_repeats_work(state: ClusterState, service: Service) -> bool:
    """Return whether the service's previous version ran to completion, as a migration does."""
    previous = (
        one for one in state.tasks_of(service.id) if one.spec_version == service.previous_spec_version
    )
    return any(is_expected_exit(service, task) for task in previous)
