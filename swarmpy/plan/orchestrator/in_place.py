"""Restarts in place: which task takes over the container of an earlier one, with its files.

A restart is a new task as in Swarm, so failures are counted and delayed as for any service. It names the
tasks that may have the slot's container, and prefers their node. That node decides whether the container can
be used; see plan/agent/tasks/in_place.py.

A container's own files can keep it from starting, as a stale PID file does. So it is given up after MAX_EXITS
runs in a row, of which none but the first lasted STABLE_RUN.
"""

from swarmpy.model.labels.compose import restarts_in_place
from swarmpy.model.lifecycle import SELF_TERMINATED, TaskState, holds_resources
from swarmpy.model.objects import InPlace, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import levels
from swarmpy.plan.lookup import needs
from swarmpy.plan.lookup.predecessors import named_by
from swarmpy.state.cluster_state import ClusterState

MAX_EXITS = 5
STABLE_RUN = 60 * SECOND


def inherit(state: ClusterState, service: Service, old: Task | None) -> InPlace | None:
    """Return `Task.in_place` for the task that follows `old` in its slot."""
    if old is None or not restarts_in_place(service.view.labels) or service.view.is_job:
        return None
    if not levels.gate_is_open(state):
        return None
    holders = _possible_holders(state, old)
    exits = _count_exits(state, service, old)
    return InPlace(predecessors=holders, exits=exits) if holders and exits < MAX_EXITS else None


def is_given_up(state: ClusterState, service: Service, task: Task) -> bool:
    """Return whether the end of this task leaves its container counted as one that cannot start."""
    return task.status.reuse is not None and _count_exits(state, service, task) >= MAX_EXITS


def _possible_holders(state: ClusterState, old: Task) -> tuple[str, ...]:
    """Return the last task that has reported a container, and before it the later ones that still may."""
    found: list[str] = []
    for task in (old, *named_by(state, old)):
        if task.status.container_id:
            return (*found, task.id)
        if holds_resources(task.status.state):
            found.append(task.id)
    return tuple(found)


def _count_exits(state: ClusterState, service: Service, old: Task) -> int:
    """Return `InPlace.exits` after `old` has ended."""
    status = old.status
    had_new_container = bool(status.container_id) and status.reuse is None
    was_stable = old.ran_for >= STABLE_RUN or status.state is TaskState.RUNNING
    earlier = 0 if old.in_place is None or had_new_container or was_stable else old.in_place.exits
    if status.state is TaskState.COMPLETE and not earlier:
        return 0  # a program that ends each run in good order, however short, leaves nothing in its own way
    if status.state not in SELF_TERMINATED or needs.failing_dependency(state, service):
        return max(earlier, 1)
    if earlier and old.is_stopped_as_unhealthy and not old.ran_for:
        return MAX_EXITS  # each further attempt would be given twice as long
    return earlier + 1


def awaited_tasks(newest: Task) -> tuple[str, ...]:
    """Return the IDs of the tasks that must stay, since a node removes a container with its task."""
    return newest.in_place.predecessors if newest.in_place and not newest.status.container_id else ()
