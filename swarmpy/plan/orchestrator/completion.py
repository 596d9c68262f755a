"""Which exits with 0 end a service's work, instead of being its failure.

Compose restarts no service without `restart`, and Swarm restarts every one. For a service with the label
`may-complete`, its behaviour decides: a task has completed if it never listened, and exited with 0 by itself
within its first minute (agent/tasks/completion.py). Once any task has listened or run longer, the service is
a server or a worker, and is always restarted. Each task inherits that from those before it.
"""

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.completion import LABEL, WINDOW
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND, ServiceSpec
from swarmpy.state.cluster_state import ClusterState

NOTE = (
    "it exited with 0 within a minute and never listened, so it has completed, and runs again only when it "
    "changes. To keep it running, set `restart: always`"
)
ADVICE = 'it is restarted after each exit: if it is meant to run once, set `restart: "no"`'


def is_undecided(spec: ServiceSpec) -> bool:
    """Return whether the spec leaves it to the tasks' behaviour whether they are restarted."""
    return spec.labels.get(LABEL) == "true" and not spec.routes


def may_complete(state: ClusterState, service: Service) -> bool:
    """Return `Task.may_complete` for a new task of the service."""
    return is_undecided(service.view) and all(
        task.may_complete and not task.status.stays_up and task.ran_for <= WINDOW * SECOND
        for task in state.tasks_of(service.id)
    )


def has_completed(task: Task) -> bool:
    """Return whether the task is not restarted, although its restart policy says so."""
    return task.may_complete and task.status.was_brief and task.status.state is TaskState.COMPLETE


def is_expected_exit(service: Service, task: Task) -> bool:
    """Return whether the task's end is no failure of an update.

    As in Swarm, it is one for a service with replicas, routes or update settings of its own.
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
