"""Restarts in place: which task takes over the container of an earlier one, with its files.

A restart is a new task as in Swarm, so failures are counted as for any service. It names the tasks that may
have the slot's container, and prefers their node. That node decides whether the container can be used; see
plan/agent/tasks/in_place.py.

A container's own files can keep it from starting, as a stale PID file does. So can an outside cause, such as
a database that is down. To tell them apart, a trial task gets a new container after several short runs in a
row. The slot keeps that container only if it does better. Otherwise the next task returns to the old one.
"""

from swarmpy.model.labels.compose import restarts_in_place
from swarmpy.model.lifecycle import SELF_TERMINATED, TaskState, holds_resources
from swarmpy.model.objects import InPlace, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import levels
from swarmpy.plan.lookup import needs
from swarmpy.plan.lookup.predecessors import is_trial, named_by, with_same_spec
from swarmpy.state.cluster_state import ClusterState

TRIALS = (5, 10, 20, 40, 80)
"""The counts of consecutive short runs after which a trial task gets a new container.

Further trials follow at each multiple of the last count. The intervals grow because a trial also succeeds if
an outside cause happens to end just before it.
"""
STABLE_RUN = 60 * SECOND


def inherit(state: ClusterState, service: Service, old: Task | None) -> InPlace | None:
    """Return `Task.in_place` for the task that follows `old` in its slot."""
    if old is None or not restarts_in_place(service.view.labels) or service.view.is_job:
        return None
    if not levels.gate_is_open(state):
        return None
    is_futile = _is_futile_trial(state, old)
    holders = _possible_holders(named_by(state, old) if is_futile else [old, *named_by(state, old)])
    if not holders:
        return None
    exits = _count_exits(state, service, old, is_futile)
    return InPlace(predecessors=holders, exits=exits, is_trial=exits == _next_trial(exits - 1))


def skips_delay(service: Service, old: Task) -> bool:
    """Return whether the task's end is no crash loop, so that it restarts at once, as under Compose."""
    return restarts_in_place(service.view.labels) and old.ran_for >= STABLE_RUN


def is_set_aside(state: ClusterState, service: Service, task: Task) -> bool:
    """Return whether a trial follows the end of this task, which had the slot's container."""
    following = inherit(state, service, task) if task.status.reuse else None
    return following is not None and following.is_trial


def _next_trial(exits: int) -> int:
    """Return the first number of short runs above `exits` that a trial follows."""
    return next((count for count in TRIALS if count > exits), (exits // TRIALS[-1] + 1) * TRIALS[-1])


def _was_stable(task: Task) -> bool:
    return task.ran_for >= STABLE_RUN or task.status.state is TaskState.RUNNING


def _is_futile_trial(state: ClusterState, task: Task) -> bool:
    """Return whether the task was a trial that did no better than the old container.

    A trial does better if it runs for STABLE_RUN, or completes where the old container had failed.
    """
    if not is_trial(task) or _was_stable(task) or not (holders := with_same_spec(state, task)):
        return False
    return task.status.state is not TaskState.COMPLETE or holders[-1].status.state is TaskState.COMPLETE


def _possible_holders(newest_first: list[Task]) -> tuple[str, ...]:
    """Return the IDs of the tasks that may hold the slot's container, newest first.

    These are the last task that has reported a container, and the later tasks that may yet report one.
    """
    found: list[str] = []
    for task in newest_first:
        if task.status.container_id:
            return (*found, task.id)
        if holds_resources(task.status.state):
            found.append(task.id)
    return tuple(found)


def _count_exits(state: ClusterState, service: Service, old: Task, is_futile: bool) -> int:
    """Return `InPlace.exits` after `old` has ended."""
    status = old.status
    has_new_container = bool(status.container_id) and status.reuse is None and not is_futile
    earlier = 0 if old.in_place is None or has_new_container or _was_stable(old) else old.in_place.exits
    if status.state is TaskState.COMPLETE and (is_futile or not earlier):
        # A program that exits cleanly, however short its runs, leaves no files that block its next start.
        return 0
    if status.state not in SELF_TERMINATED:
        return max(earlier, 1)
    if is_futile:
        return earlier + 1
    if needs.failing_dependency(state, service):
        return max(earlier, 1)
    if earlier and old.is_stopped_as_unhealthy and not old.ran_for:
        # Go straight to a trial, because each further attempt would get twice as long to become healthy.
        return _next_trial(earlier)
    return earlier + 1


def awaited_tasks(newest: Task) -> tuple[str, ...]:
    """Return the IDs of the tasks that the reaper must keep because `newest` or a later task may reuse their
    container.

    A node removes a container together with its task.
    """
    if newest.in_place is None or (newest.status.container_id and not newest.in_place.is_trial):
        return ()
    return newest.in_place.predecessors
