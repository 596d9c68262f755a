"""Whether a failed `post_start` hook fails its task.

Under Compose it fails the deployment but leaves the container running, and a restart runs no hook. So hooks
that work only once are in use. Here it fails the tasks of a deployment, and is a warning in any other.
"""

from swarmpy.model.labels.lifecycle_hooks import POST_START
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.update_failures import UPDATING
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def hooks_must_pass(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task's version is being deployed, or would replace one that still runs."""
    if service is None or task.one_off or POST_START not in task.view.container.labels:
        return False
    if task.job or task.is_canary:
        return True
    if task.spec_version != service.spec_version:
        return False
    if any(_is_serving_before(other, task) for other in state.tasks_of(service.id)):
        return True
    if service.update is not None:
        return service.update.state == UPDATING
    release = history.latest(state, history.stack_of(service))
    return release is not None and release.state == "running" and service.name in release.changed


def _is_serving_before(other: Task, task: Task) -> bool:
    return other.spec_version < task.spec_version and other.desired is other.status.state is TaskState.RUNNING
