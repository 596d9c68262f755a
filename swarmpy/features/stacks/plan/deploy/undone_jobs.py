"""Finds the jobs whose work is no longer in the data, so that a deployment runs them again."""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import BindSource, Service, Volume
from swarmpy.plan.lookup import needs
from swarmpy.plan.releases import history, specs
from swarmpy.plan.volumes.data import is_database
from swarmpy.state.cluster_state import ClusterState


def is_undone(state: ClusterState, job: Service) -> bool:
    """Return whether a rollback or a restore has replaced the job's data with data from before
    its last run.
    """
    releases = history.releases_of(state, history.stack_of(job))
    rollbacks = [item for item in releases if item.has_replaced_data]
    if not rollbacks or rollbacks[-1].created_at < job.last_execution:
        return _was_restored(state, job, job.last_execution)
    volumes = rollbacks[-1].data.volumes if rollbacks[-1].data else ()
    if volumes and all(0 < one.taken_at < job.last_execution for one in volumes):
        return True  # with --at, the data may be older than the release
    by_number = {item.number: item for item in releases}
    restored = by_number.get(rollbacks[-1].restores)
    while restored is not None and restored in rollbacks and job.name not in restored.changed:
        # A rollback also records the jobs that it did not run, so go on to the release that it restored.
        restored = by_number.get(restored.restores)
    is_rolled_back = restored is None or specs.of_service(state, job).id not in restored.specs
    return is_rolled_back or _was_restored(state, job, rollbacks[-1].created_at)


def _was_restored(state: ClusterState, job: Service, since: int) -> bool:
    """Return whether a restore after `since` brought back data from before the job's last run.

    This covers the data of the job, and of the services that it depends on.
    """
    services = needs.closure(job, lambda one: needs.declared(state, one))
    if not services:
        services = [one for one in needs.needed(state, job) if any(map(is_database, state.tasks_of(one.id)))]
    names = {job.name, *(service.name for service in services)}
    ends = (task.status.at for task in state.tasks_of(job.id) if task.status.state == TaskState.COMPLETE)
    ended_at = max([job.last_execution, *ends])
    copies: list[Volume | BindSource] = [*state.volumes, *state.bind_sources]
    used = (one for one in copies if any(user.service in names for user in one.users))
    restores = filter(None, (one.last_restore for one in used))
    return any(one.at > since and one.taken_at < ended_at for one in restores)
