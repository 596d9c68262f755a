"""The next run of an unchanged job waits for the one in progress, which may be halfway through a migration.

Swarm would stop the run in progress. swarmpy does so only for an update that changes the job or is forced.
"""

from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.specs import service_view
from swarmpy.plan.orchestrator.slots import spec_parts
from swarmpy.state.cluster_state import ClusterState


def awaits_current_run(state: ClusterState, job: Service, spec: str) -> bool:
    """Return whether the update of `job` to `spec` only repeats a run that has begun and not ended."""
    if not job.view.is_job or job.runs is not None or not is_from_compose(service_view(spec).labels):
        return False
    return spec_parts(spec) == spec_parts(job.spec) and is_running(state, job)


def is_running(state: ClusterState, job: Service) -> bool:
    """Return whether a run of the job has begun and not ended."""
    return any(
        task.desired is TaskState.RUNNING and task.status.state in (TaskState.STARTING, TaskState.RUNNING)
        for task in state.tasks_of(job.id)
    )
